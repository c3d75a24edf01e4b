package faults

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/ledger"
)

// twoNetworks is a cluster of three nodes with two cluster networks, and a host on a third network.
type twoNetworks struct {
	*cluster.Cluster
	t    *testing.T
	net  *testnet.Net
	link [2][]*testnet.Port // by network and node
	host *ledger.Ledger
}

func newTwoNetworks(t *testing.T) *twoNetworks {
	w := &twoNetworks{t: t, net: testnet.New(t)}
	bridges := []*testnet.Bridge{w.net.Bridge("10.91.1.254/24"), w.net.Bridge("10.91.2.254/24"), w.net.Bridge("10.91.3.254/24")}
	var portals []string
	for i := 1; i <= 3; i++ {
		machine := w.net.Node(fmt.Sprint("n", i))
		for k := range w.link {
			w.link[k] = append(w.link[k], bridges[k].Attach(machine, fmt.Sprintf("10.91.%d.%d/24", k+1, i)))
		}
		portals = append(portals, bridges[2].Attach(machine, fmt.Sprintf("10.91.3.%d/24", i)).IP())
	}
	w.Cluster = cluster.New(t, 3, cluster.Apart(w.link[0]...))
	for i, n := range w.Nodes {
		n.Portal = portals[i]
		n.WriteConfig("")
	}
	w.Up()
	iqn := w.Leader().OpenTarget(t.Context(), "disks")
	w.CreateLUN(api.LUNCreate{Target: iqn, Volume: "v", Size: 8 << 20, BlockSize: 4096, Replicas: 3, LUN: 1})
	w.Nodes[0].WaitInSync("v", 3)
	o := multipath.Options{Session: initiator.Config{InitiatorName: "iqn.2026-11.io.blockhouse:host", Dial: w.net.Hub().Dial}}
	for _, p := range portals {
		o.Paths = append(o.Paths, multipath.Target{Portal: p + ":3260", IQN: iqn, LUN: 1})
	}
	w.Wait("the host opens the volume", time.Minute, func() (bool, string) {
		dev, err := multipath.Open(t.Context(), o)
		if err == nil {
			t.Cleanup(func() { _ = dev.Close() })
			w.host = ledger.New(dev, 128)
		}
		return err == nil, fmt.Sprint(err)
	})
	w.host.Load(1, 1, 20*time.Millisecond)
	t.Cleanup(w.host.Halt)
	return w
}

// await waits until the status that every node returns satisfies ok.
func (w *twoNetworks) await(what string, ok func(api.Status) bool) (s api.Status) {
	w.t.Helper()
	for _, n := range w.Nodes {
		w.Wait(what, 90*time.Second, func() (bool, string) {
			var err error
			s, err = n.Status()
			return err == nil && !s.Stale && ok(s), fmt.Sprint(err, cluster.JSON(s.Problems))
		})
	}
	return s
}

// awaitAddresses waits until the cluster is ok and that many nodes have a second address.
func (w *twoNetworks) awaitAddresses(count int) api.Status {
	w.t.Helper()
	return w.await(fmt.Sprint("the cluster is ok with ", count, " second addresses"), func(s api.Status) bool {
		with := slices.DeleteFunc(slices.Clone(s.Nodes), func(n api.Node) bool { return n.AltAddress == "" })
		return s.Health == api.HealthOK && len(with) == count
	})
}

// awaitReport waits until the only problem is the failed link of a node.
func (w *twoNetworks) awaitReport(n *cluster.Node, link *testnet.Port) {
	w.t.Helper()
	w.await("only the link at "+link.IP()+" is reported", func(s api.Status) bool {
		p := cluster.Problem(s, api.ProblemNodeLinkFailed, n.Name)
		return p != nil && strings.Contains(p.What, "link of "+n.Name+" ("+link.IP()+")") && len(s.Problems) == 1
	})
}

// cut silently drops all packets of a node's link under I/O, and checks that nothing else changes.
func (w *twoNetworks) cut(n *cluster.Node, network int) {
	w.t.Helper()
	before, link := w.awaitAddresses(3), w.link[network][n.Index-1]
	lost := func() (count int) {
		for _, x := range w.Nodes {
			count += strings.Count(x.Logs(), "replica connection closed")
		}
		return count
	}
	closed := lost()
	w.host.Mark()
	w.net.Cut(link, nil)
	w.awaitReport(n, link)
	time.Sleep(3 * time.Second) // longer than a lease
	pause, _ := w.host.Since()
	w.WaitForIO(w.host, 20)
	w.net.Heal()
	after := w.awaitAddresses(3)
	w.t.Logf("%s lost network %d: the longest pause was %v", n.Name, network+1, pause.Round(time.Millisecond))
	if pause > 5*time.Second || lost() != closed || after.Volumes[0].Primary != before.Volumes[0].Primary {
		w.t.Errorf("%d replica connections were closed, and the volume is %s", lost()-closed, cluster.JSON(after.Volumes[0]))
	}
	for i, x := range after.Nodes {
		if x.Incarnation != before.Nodes[i].Incarnation {
			w.t.Errorf("%s was evicted", x.Name)
		}
	}
}

// importAddresses imports the cluster's own cluster.conf after edit has changed it.
func (w *twoNetworks) importAddresses(edit func(conf string) string) {
	w.t.Helper()
	conf, err := api.Get[api.ClusterConfExport](w.t.Context(), w.Nodes[0].API(), api.PathClusterConf)
	if err != nil {
		w.t.Fatal(err)
	}
	done, err := api.Post[api.ClusterConfImported](w.t.Context(), w.Nodes[0].API(), api.PathClusterConf,
		api.ClusterConfImport{Text: edit(conf.Text)})
	if err != nil || !done.Done {
		w.t.Fatal(err, cluster.JSON(done))
	}
}

// TestTwoNetworks adds a second network to a running cluster, cuts a link, boots a node without its
// first network, and removes the second network again. n3 gets its address from an <altname>. The soak
// tier also cuts each link of the leader.
func TestTwoNetworks(t *testing.T) {
	t.Parallel()
	w := newTwoNetworks(t)
	configure := func(n *cluster.Node, alt string) {
		n.Alt = alt
		n.WriteConfig("")
		n.Replace()
		n.Start()
	}
	for i, n := range w.Nodes[:2] {
		configure(n, w.link[1][i].IP())
		w.awaitAddresses(i + 1)
	}
	altname := `<altname name="` + w.link[1][2].IP() + `"/>`
	w.importAddresses(func(conf string) string {
		return strings.Replace(conf, "/>\n  </clusternodes>", ">"+altname+"</clusternode></clusternodes>", 1)
	})
	s := w.awaitAddresses(3)
	time.Sleep(2 * time.Second) // every process applies the addresses within a second

	w.cut(w.Node(s.Volumes[0].Primary), 0)
	if testproc.Selected(t, testproc.Soak) {
		w.cut(w.Leader(), 1)
		w.cut(w.Leader(), 0)
	}

	n, link := w.Nodes[2], w.link[0][2]
	n.PowerCut()
	link.DelAddr()
	n.Start()
	w.awaitReport(n, link)
	w.WaitForIO(w.host, 20)
	link.AddAddr()
	w.awaitAddresses(3)

	w.importAddresses(func(conf string) string { return strings.Replace(conf, altname, "", 1) })
	configure(w.Nodes[0], "")
	w.awaitAddresses(1)
	w.WaitForIO(w.host, 20)
}
