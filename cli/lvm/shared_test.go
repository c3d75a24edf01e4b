package lvm

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testlvm"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// member is a host of a cluster. Some hosts change shared groups with LVM2, and others with
// Blockhouse.
type member struct {
	*testlvm.Host
	t     *testing.T
	disks []string
	run   string // run directory of its clusterd
}

// serveLocks runs the lock server as clusterd does on the host. The returned function stops it.
func (m *member) serveLocks(locks *dlmtest.Cluster, node int, socket string) (end func()) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() {
		ended <- lockd.Run(ctx, lockd.Options{
			Socket: socket, PidFile: socket +
				".pid", DLM: locks.Socket(node), Node: fmt.Sprintf("n%d", node), Cluster: "test",
		})
	}()
	for c := net.Conn(nil); c == nil && ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		if c, _ = net.Dial("unix", socket); c != nil {
			_ = c.Close()
		}
	}
	return func() {
		cancel()
		if err := <-ended; err != nil {
			m.t.Error(err)
		}
	}
}

// wants runs a Blockhouse command on the host and checks its exit code and output.
func (m *member) wants(code int, text, line string) {
	m.t.Helper()
	var out bytes.Buffer
	env := map[string]string{
		"LVM_SYSTEM_DIR": m.Dir, "LVM_LVMLOCKD_SOCKET": m.Socket, "BLOCKHOUSE_SOCKET": filepath.Join(m.run, "clusterd.sock"),
		groups.EnvDevices: strings.Join(m.disks, ","),
	}
	a := &App{In: strings.NewReader(""), Out: &out, Err: &out, Env: func(k string) string { return env[k] }}
	args := strings.Fields(line)
	if got := a.Run(m.t.Context(), args[0], args[1:]); got != code || !strings.Contains(out.String(), text) {
		m.t.Errorf("%s: exit %d, want %d and %q:\n%s", line, got, code, text, out.String())
	}
}

// LVM2 on one host and Blockhouse on another change a shared group concurrently. No change is lost,
// and active volumes are protected.
func TestSharedBetweenHosts(t *testing.T) {
	t.Parallel()
	disks := []string{testlvm.Disk(t, 64<<20), testlvm.Disk(t, 64<<20)}
	locks := dlmtest.New(t, 2)
	run := filepath.Dir(locks.Socket(1)) // short enough for sockets
	theirs := &member{Host: testlvm.New(t, "n1", filepath.Join(run, "lvm1.sock"), disks...), t: t}
	ours := &member{Host: testlvm.New(t, "n2", filepath.Join(run, "none.sock"), disks...), t: t, disks: disks, run: run}
	if _, _, err := lockd.Change(filepath.Join(theirs.Dir, lockd.ConfName), lockd.SwitchOn, false); err != nil {
		t.Fatal(err)
	}
	defer theirs.serveLocks(locks, 1, theirs.Socket)()
	theirs.Run("vgcreate", "--shared", "-s", "1M", "vg0", disks[0], disks[1])
	theirs.Run(testlvm.Create("vg0", "data", "1M")...)
	theirs.Run(testlvm.Change("vg0/data", "-aey")...)

	ours.wants(5, "cluster locking is not available", "lvcreate -L 1m -n a vg0")
	defer ours.serveLocks(locks, 2, filepath.Join(run, lockd.OwnSocket))()
	for _, line := range []string{"lvremove -f vg0/data", "lvrename vg0/data other"} {
		ours.wants(5, "data: lvchange[", line)
	}
	ours.wants(5, "its lockspace is started on n1; run vgchange --lockstop vg0 there", "vgremove -f vg0")

	n := max(testproc.Count(t, 12)/2, 2)
	var wg sync.WaitGroup
	wg.Go(func() {
		for i := range n {
			theirs.Wants(true, "created", testlvm.Create("vg0", fmt.Sprintf("t%d", i), "1M")...)
			if i%2 == 0 {
				theirs.Wants(true, "removed", "lvremove", "--driverloaded", "n", "-f", fmt.Sprintf("vg0/t%d", i))
			}
		}
	})
	for i := range n {
		ours.wants(0, "created", fmt.Sprintf("lvcreate -L 1m -n o%d vg0", i))
		if i%2 == 0 {
			ours.wants(0, "removed", fmt.Sprintf("lvremove -f vg0/o%d", i))
		}
	}
	wg.Wait()
	want := []string{"data"}
	for i := 1; i < n; i += 2 {
		want = append(want, fmt.Sprintf("o%d", i), fmt.Sprintf("t%d", i))
	}
	slices.Sort(want)
	got := strings.Fields(theirs.Run("lvs", "--driverloaded", "n", "--noheadings", "-o", "name", "vg0"))
	if slices.Sort(got); !slices.Equal(got, want) {
		t.Errorf("the volumes are %v, and should be %v", got, want)
	}
	theirs.Wants(true, "", "vgck", "vg0")
	text := func(disk string) string {
		_, s, _ := strings.Cut(theirs.Run("pvck", "--dump", "metadata", disk), "vg0 {")
		return s
	}
	if a := text(disks[0]); a != text(disks[1]) || !strings.Contains(a, "seqno") {
		t.Error("the disks have different metadata")
	}

	// LVM2 can exclusively activate a volume that Blockhouse has created, which blocks its removal.
	theirs.Wants(true, "", testlvm.Change("vg0/o1", "-aey")...)
	ours.wants(5, "o1: lvchange[", "lvremove -f vg0/o1")
	theirs.Run("vgchange", "--driverloaded", "n", "-an", "vg0")
	theirs.Run("vgchange", "--driverloaded", "n", "--lockstop", "vg0")
	ours.wants(0, "renamed", "vgrename vg0 vg1")
	ours.wants(0, "removed", "vgremove -f vg1")
	// LVM2 on another host accepts a shared group that Blockhouse has created.
	ours.wants(3, "--systemid cannot be used", "vgcreate --shared --systemid n2 vg2 "+disks[0])
	ours.wants(0, "created", "vgcreate --shared -s 1m vg2 "+disks[0])
	ours.wants(0, "extended", "vgextend vg2 "+disks[1])
	ours.wants(0, "created", "lvcreate -L 1m -n data vg2")
	theirs.Run("vgchange", "--driverloaded", "n", "--lockstart", "vg2")
	theirs.Wants(true, "created", testlvm.Create("vg2", "more", "1M")...)
	theirs.Wants(true, "", testlvm.Change("vg2/data", "-aey")...)
	ours.wants(5, "data: lvchange[", "lvremove -f vg2/data")
	if got := strings.Fields(theirs.Run("vgs", "--driverloaded", "n", "--noheadings", "-o", "lock_type,lv_count",
		"vg2")); !slices.Equal(got, []string{"dlm", "2"}) {
		t.Errorf("lvm2 says of the shared group: %v", got)
	}
}
