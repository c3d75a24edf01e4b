package lab

import (
	"errors"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestDLMLinkLost lets three kernels with two networks write to one gfs2. One of them loses the cable that
// its DLM uses, and keeps its lease and its disk through the other network. It is fenced, and the others
// write again. After a reboot it is a member again, but mounts only when the cable is back.
func TestDLMLinkLost(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	f := newSharedFS(t, "10.99.0.1/24")
	first, second := f.br, f.l.Bridge("10.99.1.1/24")
	f.c = cluster.New(t, 1, cluster.Within(f.l.Net.Hub(), first.IP()), slow("10s"))
	node := f.c.Nodes[0]
	node.Alt, node.Portal = second.IP(), second.IP()
	node.WriteConfig("")
	f.c.Up()
	f.br = second // for iSCSI
	f.boot = func(n int, like Config) []*host { return f.l.hosts(t, f.c, first, 1, n, like) }
	f.launch(3, Config{Lifetime: 2 * DefaultLifetime, Links: []Link{{Bridge: second}}}, api.LUNCreate{Replicas: 1})

	victim := f.hosts[1]
	var heal []func()
	pause := f.lose(1, func() error {
		heal = []func(){f.l.Net.Drop(victim.Port(0), nil).Heal, f.l.Net.Drop(nil, victim.Port(0)).Heal}
		return nil
	})
	for _, h := range f.hosts {
		if fenced := f.fenced(h.cfg.Name) != 0; fenced != (h == victim) {
			t.Errorf("%s: fenced is %v", h.cfg.Name, fenced)
		}
	}

	running := f.running()
	victim.Guest = victim.Reboot()
	f.join(victim)
	victim.disk = f.attach(victim)
	mount := victim.Start("mkdir -p /mnt/g; " + f.how + " " + victim.disk + " /mnt/g")
	if out, err := mount.Wait(15 * time.Second); !errors.Is(err, ErrTimeout) {
		t.Fatalf("the mount did not wait for the link: %v\n%s", err, out)
	}
	f.awaitWrites()
	f.unchanged(running, "a mount without the DLM's link")
	f.step("%s is a member again, and its mount waits", victim.cfg.Name)
	for _, h := range heal {
		h()
	}
	if out, err := mount.Wait(time.Minute); err != nil {
		t.Fatalf("mount: %v\n%s", err, out)
	}
	f.dead[1] = false
	records := f.durable(victim, f.acked(1))
	f.before[1] = records
	f.write(1)
	f.awaitWrites()
	f.end()
	if !t.Failed() {
		t.Logf("PROOF a host lost its DLM's cable and its %d records are all there; %v", records, pause)
	}
}
