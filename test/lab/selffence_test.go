package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/qdisk"
	"github.com/blockhouse-san/blockhouse/fence/sbd"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestSelfFence uses a machine with a real kernel, a watchdog and disks that it shares with the
// other nodes. The machine must keep running when clusterd is stopped and when the leader loses
// power. It must reset itself when its network is cut and when it receives an sbd message, and must
// then rejoin automatically.
func TestSelfFence(t *testing.T) {
	t.Parallel()
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	if out, err := l.Net.Hub().Run("ip", "addr", "add", "10.99.0.2/24", "dev", br.Hub().Dev); err != nil {
		t.Fatal(err, out)
	}
	for _, p := range []string{"clusterd", "clusteradm"} {
		if out, err := exec.Command("cp", filepath.Join(cluster.Bin(t), p),
			filepath.Join(l.Share, "bin")).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	disk := func(name string) string {
		p := filepath.Join(l.Share, name)
		if err := os.WriteFile(p, make([]byte, 4<<20), 0o600); err != nil {
			t.Fatal(err)
		}
		return p
	}
	mail, quorum := disk("sbd"), disk("qdisk")
	box, err := sbd.Open(mail, true)
	if err != nil {
		t.Fatal(err)
	}
	defer box.Close()
	if _, err := box.Create(sbd.Timeouts{Watchdog: 3 * time.Second, MsgWait: 6 * time.Second}, uuid.New(), false); err != nil {
		t.Fatal(err)
	}

	c := cluster.New(t, 2, cluster.Within(l.Net.Hub(), br.IP(), "10.99.0.2"),
		cluster.Config(fmt.Sprintf("[qdisk]\ndevice = %q", quorum)))
	// The guest boots while the cluster starts. It gets the priority that clusterd gives itself on
	// the other nodes. Otherwise a busy host makes n3 miss its lease of two seconds, and n3 resets
	// itself without any fault.
	g, err := l.start(Config{Name: "n3", Nice: -15, Disks: []string{mail, quorum},
		Links: []Link{{Bridge: br, CIDR: "10.99.0.13/24"}}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	n1, n2 := c.Node("n1"), c.Node("n2")
	n1.Start()
	n2.Start()
	n1.Init()
	n2.Join(n1)
	if err := g.awaitFirstBoot(); err != nil {
		t.Fatal(err)
	}
	ask := func(n *cluster.Node) api.Status {
		s, err := n.Status()
		if err != nil {
			t.Log(err)
		}
		return s
	}
	if err := qdisk.Create(quorum, uuid.MustParse(ask(n1).UUID), false); err != nil {
		t.Fatal(err)
	}

	// The node's data directory is on the test machine, so that it survives a reset as a disk
	// would.
	if err := os.Mkdir(filepath.Join(l.Share, "n3"), 0o700); err != nil {
		t.Fatal(err)
	}
	conf := `name = "n3"
data_dir = "/lab/n3"
run_dir = "/run/bh"
[listen]
api = "10.99.0.13:7420"
raft = "10.99.0.13:7421"
gossip = "10.99.0.13:7422"
iscsi = ["10.99.0.13:3260"]
[lease]
t_orphan = "3s"
[watchdog]
device = "/dev/watchdog1"
timeout = "3s"
[sbd]
devices = ["/dev/ubda"]
[qdisk]
device = "/dev/ubdb"
`
	if err := os.WriteFile(filepath.Join(l.Share, "n3.toml"), []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	const loadWatchdog, runDaemon = "modprobe softdog nowayout=0", "exec clusterd --config /lab/n3.toml"
	start := func() *Cmd {
		g.MustRun(loadWatchdog)
		return g.Start(runDaemon)
	}
	n3 := func(what string, by *cluster.Node, ok func(api.Node) bool) {
		t.Helper()
		c.Wait(what, 60*time.Second, func() (bool, string) {
			if err := g.Err(); err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			s := ask(by)
			for _, n := range s.Nodes {
				if n.Name == "n3" {
					return ok(n), cluster.JSON(n)
				}
			}
			return false, "unknown"
		})
	}
	const member = "n3 is a member, with watchdog, mailbox and quorum disk"
	isMember := func(n api.Node) bool {
		return n.State == api.NodeOnline && (n.Vote == "voter" || n.Vote == "leader") && n.SelfFence != nil &&
			n.SelfFence.Watchdog == api.WatchdogArmed && n.SelfFence.SBD == api.SBDWatching &&
			n.SelfFence.Error == "" && n.QuorumDisk != nil && n.QuorumDisk.State == api.QDiskAlive
	}
	online := func(by *cluster.Node) {
		t.Helper()
		n3(member, by, isMember)
	}

	const who = "cat /proc/sys/kernel/random/boot_id"
	var daemon *Cmd
	var boot string
	g.Setup(func() error {
		isN3 := func(n api.Node) bool { return n.Name == "n3" }
		// If an earlier kernel died after the join, n3 must come back in a later incarnation.
		var earlier uint64
		nodes := ask(n1).Nodes
		joined := slices.ContainsFunc(nodes, isN3)
		if joined {
			earlier = nodes[slices.IndexFunc(nodes, isN3)].Incarnation
		}
		if out, err := g.Run(loadWatchdog); err != nil {
			return fmt.Errorf("load the watchdog driver: %w\n%s", err, out)
		}
		daemon = g.Start(runDaemon)
		if !joined {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			tok, err := api.Post[api.Token](ctx, n1.API(), api.PathTokens, api.TokenCreate{})
			if err != nil {
				return fmt.Errorf("create a join token: %w", err)
			}
			if out, err := g.Run("until test -S /run/bh/clusterd.sock; do sleep 0.1; done\n" +
				"clusteradm --socket /run/bh/clusterd.sock join " + tok.Secret + "@" + n1.IP + ":7420"); err != nil {
				return fmt.Errorf("join: %w\n%s\nclusterd:\n%s", err, out, daemon.Output())
			}
		}
		// If the guest is gone, the wait ends and the next command returns the reason.
		c.Wait(member, 60*time.Second, func() (bool, string) {
			nodes := ask(n1).Nodes
			i := slices.IndexFunc(nodes, isN3)
			return g.Err() != nil || i >= 0 && nodes[i].Incarnation > earlier && isMember(nodes[i]), cluster.JSON(nodes)
		})
		var err error
		boot, err = g.Run(who)
		return err
	})

	// The leader loses power. The survivors keep the quorum and must not reset.
	lead := c.Leader()
	other := n1
	if lead == n1 {
		other = n2
	}
	lead.Kill()
	time.Sleep(5500 * time.Millisecond) // the lease plus the watchdog timeout
	online(other)
	// A fence would make the watchdog reset one of the last two voters.
	if out, err := other.Command(t.Context(), "clusteradm fence run n3 --confirm n3 --keep-out"); err == nil ||
		!strings.Contains(out, "needs the vote of n3") {
		t.Fatalf("fence a voter that the quorum needs: %v: %s", err, out)
	}
	lead.Start()

	// A planned stop must not reset the machine.
	if err := daemon.Signal(15); err != nil {
		t.Fatal(err)
	}
	if out, err := daemon.Wait(DefaultTimeout); err != nil || !strings.Contains(out, "watchdog disarmed") {
		t.Fatalf("planned stop: %v\n%s", err, out)
	}
	time.Sleep(3500 * time.Millisecond)
	if now := g.MustRun(who); now != boot {
		t.Fatal("a planned stop, or the leader's death, has reset the machine")
	}
	if _, err := box.Lookup("n3"); err == nil {
		t.Error("n3 has stopped, but still has an SBD slot")
	}
	daemon = start()
	online(other)

	// Cut the guest's network.
	if now := g.MustRun(who); now != boot {
		t.Fatal("the machine was reset before its network was cut")
	}
	cut := l.Net.Drop(g.Port(0), nil)
	began := time.Now()
	if err := g.AwaitReset(DefaultTimeout); err != nil {
		t.Fatal(err)
	}
	if _, err := daemon.Wait(time.Second); !errors.Is(err, ErrReset) {
		t.Errorf("clusterd of the kernel before: %v", err)
	}
	t.Logf("PROOF cable cut to kernel up again: %.1f s (lease 2 s, watchdog 3 s, boot)", time.Since(began).Seconds())
	n3("the quorum disk shows the leader that n3 is running", other, func(n api.Node) bool {
		return n.State == api.NodeLost && strings.Contains(n.Reason, "is running but has lost its network")
	})
	cut.Heal()
	start()
	online(other)

	// Send the sbd poison pill.
	boot = g.MustRun(who)
	if err := box.Send("n3", "n1", sbd.Reset); err != nil {
		t.Fatal(err)
	}
	if err := g.AwaitReset(DefaultTimeout); err != nil {
		t.Fatal(err)
	}
	if now := g.MustRun(who); now == boot {
		t.Error("the same boot")
	}
}
