package lab

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/totem"
)

// TestScenario7Peers measures the standard stack as a baseline for Scenario7Losses and
// Scenario7Locks. It uses the same guests, disk and gfs2 under Debian's corosync and dlm_controld,
// with their default timeouts and without fencing. With `make prove N=n` it loses n hosts and takes
// a hundred times as many locks.
func TestScenario7Peers(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "corosync", "dlm_controld")
	f := newSharedFS(t, "10.99.0.1/24")
	f.c = cluster.New(t, 1, cluster.Within(f.l.Net.Hub(), f.br.IP())).Up() // serves the disk
	f.how = "mount -t gfs2"
	f.boot = func(n int, like Config) []*host {
		f.l.nodePrograms(t)
		hs := f.l.guests(t, f.br, 1, n, like)
		f.corosync(hs)
		f.startCorosyncAndDLM(hs...)
		return hs
	}
	f.join = func(h *host) { f.startCorosyncAndDLM(h) }
	f.settled = func() {
		var ids []string
		for i := range f.hosts {
			if !f.dead[i] {
				ids = append(ids, fmt.Sprint(i+1))
			}
		}
		for i, h := range f.hosts {
			if !f.dead[i] {
				h.MustRun(fmt.Sprintf("until dlm_tool ls | grep -x 'members  *%s *'; do sleep 0.5; done", strings.Join(ids, " ")))
			}
		}
	}
	losses := testproc.Count(t, 3)
	f.launch(3, Config{Lifetime: DefaultLifetime + time.Duration(losses)*2*time.Minute}, api.LUNCreate{Replicas: 1})
	p50, most := f.losses(losses, f.without)
	f.silence()
	f.lock(100*losses/len(f.hosts), 0)
	t.Logf("PROOF corosync and dlm_controld, %d hosts lost; p50: %v; at most: %v", losses, p50, most)
}

// corosync writes the corosync configuration for a cluster of these hosts.
func (f *sharedFS) corosync(hs []*host) {
	f.t.Helper()
	var nodes []totem.Node
	for _, h := range hs {
		nodes = append(nodes, totem.Node{Name: h.cfg.Name, IP: h.ip})
	}
	if err := os.WriteFile(filepath.Join(f.l.Share, "corosync.conf"), []byte(totem.Config(f.c.Name, nodes)), 0o644); err != nil {
		f.t.Fatal(err)
	}
}

// startCorosyncAndDLM starts the initiator, corosync and dlm_controld.
func (f *sharedFS) startCorosyncAndDLM(hs ...*host) {
	f.t.Helper()
	for _, h := range hs {
		h.StartInitiator(initiatorOf(h.cfg.Name))
	}
	f.startDLMControld("-D", hs...)
}

// startDLMControld starts corosync, and then dlm_controld with the given options.
func (f *sharedFS) startDLMControld(options string, hs ...*host) {
	f.t.Helper()
	for _, h := range hs {
		h.MustRun(`modprobe dlm
mount -t configfs none /sys/kernel/config
mkdir -p /var/lib/corosync /etc/dlm
echo enable_fencing=0 >/etc/dlm/dlm.conf`)
		h.Start("exec corosync -f -c /lab/corosync.conf")
	}
	for _, h := range hs { // there is no quorum until a majority is running
		h.MustRun("until corosync-quorumtool -s | grep 'Quorate: *Yes'; do sleep 0.5; done")
		h.Start("exec dlm_controld " + options)
		h.MustRun("until dlm_tool status; do sleep 0.5; done")
	}
}
