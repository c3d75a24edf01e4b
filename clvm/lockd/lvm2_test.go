package lockd_test

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testlvm"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// host is a host with Debian's lvm2, which gets its locks from this package.
type host struct {
	*testlvm.Host
	t      testing.TB
	node   int
	locks  *dlmtest.Cluster
	logs   *observer.ObservedLogs
	cancel context.CancelFunc
	ended  chan error
}

// hosts returns n hosts that share the disks.
func hosts(t testing.TB, n int, disks ...string) []*host {
	t.Helper()
	locks := dlmtest.New(t, n)
	var out []*host
	for i := range n {
		h := &host{t: t, node: i + 1, locks: locks}
		socket := filepath.Join(filepath.Dir(locks.Socket(1)), fmt.Sprintf("lvm%d.sock", h.node)) // short enough for a socket
		h.Host = testlvm.New(t, fmt.Sprintf("n%d", h.node), socket, disks...)
		if _, _, err := lockd.Change(filepath.Join(h.Dir, lockd.ConfName), lockd.SwitchOn, false); err != nil {
			t.Fatal(err)
		}
		h.start()
		t.Cleanup(h.stop)
		out = append(out, h)
	}
	return out
}

// start runs the host's lock server, as clusterd does.
func (h *host) start() {
	core, logs := observer.New(zap.InfoLevel)
	ctx, cancel := context.WithCancel(context.Background())
	h.logs, h.cancel, h.ended = logs, cancel, make(chan error, 1)
	go func() {
		h.ended <- lockd.Run(ctx, lockd.Options{
			Socket: h.Socket, PidFile: h.Socket +
				".pid", DLM: h.locks.Socket(h.node), Node: fmt.Sprintf("n%d", h.node), Cluster: "test",
			State: filepath.Join(h.Dir, "started.json"), Log: zap.New(core),
		})
	}()
	// An LVM2 command fails at once if the server does not listen yet.
	testwait.Until(h.t, "the server listens", time.Minute, func() error {
		c, err := net.Dial("unix", h.Socket)
		if err == nil {
			_ = c.Close()
		}
		return err
	})
}

func (h *host) stop() {
	if h.cancel != nil {
		h.cancel()
		if err := <-h.ended; err != nil {
			h.t.Error(err)
		}
		h.cancel = nil
	}
}

// told reports whether a log entry contains message and has text in the given field.
func (h *host) told(message, field, text string) bool {
	for _, e := range h.logs.FilterMessageSnippet(message).All() {
		if strings.Contains(fmt.Sprint(e.ContextMap()[field]), text) {
			return true
		}
	}
	return false
}

// metadata returns the metadata text on a disk.
func metadata(t testing.TB, h *host, dev string) string {
	t.Helper()
	out := h.Run("pvck", "--dump", "metadata", dev)
	if !strings.Contains(out, "seqno") {
		t.Fatalf("%s has no metadata: %s", dev, out)
	}
	return out[strings.Index(out, "vg0 {"):]
}

// Three hosts change a group concurrently with Debian's commands. No change is lost, and all disks
// agree.
func TestThreeHostsChangeAGroup(t *testing.T) {
	t.Parallel()
	a, b := testlvm.Disk(t, 128<<20), testlvm.Disk(t, 128<<20)
	all := hosts(t, 3, a, b)
	all[0].Run("vgcreate", "--shared", "-s", "1M", "vg0", a, b)
	for _, h := range all[1:] {
		h.Run("vgchange", "--lockstart")
	}

	// Each host creates this many volumes and removes every second one.
	each := testproc.Count(t, 12) / 3
	var wg sync.WaitGroup
	for _, h := range all {
		wg.Go(func() {
			for i := range max(each, 2) {
				name := fmt.Sprintf("lv%d_%d", h.node, i)
				h.Wants(true, "created", testlvm.Create("vg0", name, "1M")...)
				if i%2 == 0 {
					h.Wants(true, "removed", "lvremove", "--driverloaded", "n", "-f", "vg0/"+name)
				}
			}
		})
	}
	wg.Wait()

	var want []string
	for _, h := range all {
		for i := 1; i < max(each, 2); i += 2 {
			want = append(want, fmt.Sprintf("lv%d_%d", h.node, i))
		}
	}
	for _, h := range all {
		got := strings.Fields(h.Run("lvs", "--driverloaded", "n", "--noheadings", "-o", "name", "-O", "name", "vg0"))
		if slices.Sort(want); !slices.Equal(slices.Sorted(slices.Values(got)), want) {
			t.Errorf("n%d sees the volumes %v, and there should be %v", h.node, got, want)
		}
		h.Wants(true, "", "vgck", "vg0")
	}
	if metadata(t, all[0], a) != metadata(t, all[0], b) {
		t.Error("the disks have different metadata")
	}
}

// An active volume stays locked by its host, whatever happens to clusterd, until the host
// deactivates it or is fenced.
func TestAnActiveVolumeBelongsToItsHost(t *testing.T) {
	t.Parallel()
	dev := testlvm.Disk(t, 64<<20)
	all := hosts(t, 2, dev)
	one, two := all[0], all[1]
	one.Run("vgcreate", "--shared", "-s", "1M", "vg0", dev)
	two.Wants(false, "Cannot access VG vg0 due to failed lock", testlvm.Create("vg0", "data", "1M")...) // not started
	two.Run("vgchange", "--lockstart")
	one.Run(testlvm.Create("vg0", "data", "1M")...)

	change := func(how string) []string { return testlvm.Change("vg0/data", how) }
	one.Wants(true, "", change("-aey")...)
	for _, how := range []string{"-aey", "-asy"} {
		two.Wants(false, "LV locked by other host: vg0/data", change(how)...)
	}
	if !two.told("the lock is already held", "holder", "data: lvchange[") ||
		!two.told("the lock is already held", "holder", "on n1 since") {
		t.Error("the log does not say who has the volume:", two.logs.All())
	}
	one.Wants(true, "", change("-an")...)
	two.Wants(true, "", change("-asy")...)
	one.Wants(true, "", change("-asy")...)
	one.Wants(false, "locked by other host", change("-aey")...) // both hold it shared
	two.Wants(true, "", change("-an")...)
	one.Wants(true, "", change("-aey")...)

	// A restarted clusterd knows which groups are started and which volumes are active.
	one.stop()
	two.Wants(false, "locked by other host", change("-aey")...)
	one.start()
	one.Run("vgchange", "--lockstart") // waits until the lockspace is joined
	one.Wants(true, "", "vgck", "vg0")
	two.Wants(false, "locked by other host", change("-aey")...)
	one.Wants(true, "", change("-an")...)
	two.Wants(true, "", change("-aey")...)
	two.Wants(true, "", change("-an")...)
	one.Wants(true, "", change("-aey")...)

	// A lost host may still write, so no other host gets its locks until it is fenced.
	one.locks.Evict(1)
	got := make(chan error, 1)
	go func() {
		_, err := two.Try(change("-aey")...)
		got <- err
	}()
	select {
	case err := <-got:
		t.Errorf("a volume of a host that is not fenced: %v", err)
	case <-time.After(2 * time.Second):
	}
	one.locks.Fence(1)
	if err := <-got; err != nil {
		t.Errorf("the volume of a fenced host: %v", err)
	}
}
