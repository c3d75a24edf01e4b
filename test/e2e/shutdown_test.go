package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	blockledger "github.com/blockhouse-san/blockhouse/test/ledger"
)

// slowService is a service on n1 whose stop outlasts a lease. Its script logs each start and each completed stop.
type slowService struct {
	t      *testing.T
	c      *cluster.Cluster
	script string
}

func addSlowService(t *testing.T, c *cluster.Cluster) slowService {
	t.Helper()
	s := slowService{t, c, filepath.Join(t.TempDir(), "app")}
	const text = `#!/bin/sh
case $1 in
start) touch $0.on; echo start >>$0.log ;;
stop) test -e $0.on || exit 0; rm $0.on; sleep 6; echo stop >>$0.log ;;
status) test -e $0.on || exit 3 ;;
esac
`
	if err := os.WriteFile(s.script, []byte(text), 0o755); err != nil {
		t.Fatal(err)
	}
	admOn(t, c.Nodes[0], "service", "add", "app", "--script", s.script, "--nodes", "n1", "--no-probe", "--timeout", "2m")
	return s
}

// expect fails the test unless the script has completed exactly the given actions.
func (s slowService) expect(actions string) {
	s.t.Helper()
	log, err := os.ReadFile(s.script + ".log")
	if got := strings.Join(strings.Fields(string(log)), " "); err != nil || got != actions {
		s.t.Errorf("the service has completed %q (%v), want %q", got, err, actions)
	}
}

func (s slowService) awaitStart() {
	s.t.Helper()
	s.c.Wait("the service starts", 2*time.Minute, func() (bool, string) {
		x, err := api.Get[api.Service](s.t.Context(), s.c.Nodes[0].API(), api.PathServices+"/app")
		return err == nil && x.State == api.ServiceStarted, cluster.JSON(x)
	})
}

// TestClusterShutsDownAsAWhole stops all nodes together. The service must complete its stop, and the next
// boot of any majority must need no fence and no comparison of replicas.
func TestClusterShutsDownAsAWhole(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3, cluster.Profile("wan")).Up()
	c.WaitForVoters()
	target := c.Nodes[0].OpenTarget(t.Context(), "disks")
	l := c.CreateLUN(api.LUNCreate{Target: target, Volume: "v", Size: 8 << 20, Replicas: 3, LUN: -1})
	v := c.Nodes[0].WaitInSync("v", 3)
	app := addSlowService(t, c)
	dev := c.OpenLUN(target, l.LUN)
	client := blockledger.New(dev, 64)
	client.Load(1, 0, time.Millisecond)
	c.WaitForIO(client, 20)
	client.Halt()
	if err := dev.Close(); err != nil {
		t.Fatal(err)
	}

	var stops sync.WaitGroup
	for _, n := range c.Nodes {
		stops.Go(n.Shutdown)
	}
	stops.Wait()
	app.expect("start stop")
	for _, n := range c.Nodes {
		d, err := meta.Look(filepath.Join(n.Dir, "data/volumes", v.UUID+".rep"), v.UUID)
		if err != nil || !d.Clean || len(d.Active) > 0 {
			t.Errorf("the replica on %s is clean: %v, and has the extents %v to compare (%v)", n.Name, d.Clean, d.Active, err)
		}
	}

	c.Nodes[0].Start()
	c.Nodes[1].Start()
	app.awaitStart()
	for _, n := range c.Nodes {
		f := fenceEvents(t, c.Nodes[0], n.Name, "fenced")
		if len(f) != 1 || !strings.Contains(f[0].Evidence, "stopped in order") {
			t.Errorf("the history of %s has %s, want only its clean stop", n.Name, cluster.JSON(f))
		}
	}
	c.Nodes[2].Start()
	c.Nodes[0].WaitInSync("v", 3)
	client.Use(c.OpenLUN(target, l.LUN))
	if wrong := client.Verify(); len(wrong) > 0 {
		t.Errorf("the volume has changed: %v", wrong)
	}
	c.Wait("the cluster is healthy", time.Minute, func() (bool, string) {
		s, err := c.Nodes[0].Status()
		return err == nil && s.Health == api.HealthOK, cluster.JSON(s.Problems)
	})
	app.expect("start stop start")
}

// TestLastVoterStopsServicesFirst stops the two nodes that do not run the service, one after the other.
func TestLastVoterStopsServicesFirst(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3, cluster.Profile("wan")).Up()
	c.WaitForVoters()
	app := addSlowService(t, c)
	n2, n3 := c.Node("n2"), c.Node("n3")

	n3.Stop()
	n2.Replace() // a restart stops nothing, even if the quorum needs the node
	n2.Start()
	app.awaitStart()
	app.expect("start")

	n2.Stop()
	app.expect("start stop")
	n3.Start()
	app.awaitStart()
	app.expect("start stop start")
}
