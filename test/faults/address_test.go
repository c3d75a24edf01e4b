package faults

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// servers are machines whose configuration has no addresses. Each has the same NAT address on its first
// interface, and then a management network (10.92.1.N) and a storage network (10.92.2.N).
type servers struct {
	*cluster.Cluster
	t       *testing.T
	storage []*testnet.Port
}

func newServers(t *testing.T, count int) *servers {
	w, n := &servers{t: t}, testnet.New(t)
	management, storage := n.Bridge("10.92.1.254/24"), n.Bridge("10.92.2.254/24")
	for i := 1; i <= count; i++ {
		machine := n.Node(fmt.Sprint("n", i))
		n.Bridge(fmt.Sprintf("10.0.2.%d/24", i)).Attach(machine, "10.0.2.15/24")
		management.Attach(machine, fmt.Sprintf("10.92.1.%d/24", i))
		w.storage = append(w.storage, storage.Attach(machine, fmt.Sprintf("10.92.2.%d/24", i)))
	}
	w.Cluster = cluster.New(t, count, cluster.Apart(w.storage...))
	for _, node := range w.Nodes {
		w.configure(node, "")
	}
	return w
}

// configure replaces the section [listen] of a node's configuration.
func (w *servers) configure(n *cluster.Node, listen string) {
	w.t.Helper()
	text, err := os.ReadFile(n.ConfigPath)
	if err == nil {
		text = regexp.MustCompile(`(?s)\[listen\].*\[log\]`).ReplaceAll(text, []byte("[listen]\n"+listen+"\n[log]"))
		err = os.WriteFile(n.ConfigPath, text, 0o600)
	}
	if err != nil {
		w.t.Fatal(err)
	}
}

// run runs clusteradm, and returns its output, which must contain want.
func (w *servers) run(n *cluster.Node, command, want string) string {
	w.t.Helper()
	out, err := n.Command(w.t.Context(), "clusteradm "+command)
	if err != nil || !strings.Contains(out, want) {
		w.t.Fatalf("%s on %s: %v; want %q in:\n%s", command, n.Name, err, want, out)
	}
	return strings.TrimSpace(out)
}

// await repeats a command until its output contains want.
func (w *servers) await(n *cluster.Node, command, want string) {
	w.t.Helper()
	w.Wait(command+" prints "+want, 2*time.Minute, func() (bool, string) {
		out, err := n.Command(w.t.Context(), "clusteradm "+command)
		return err == nil && strings.Contains(out, want), out
	})
}

func (w *servers) ip(n *cluster.Node, command string) {
	w.t.Helper()
	if out, err := w.storage[n.Index-1].Node().Run(strings.Fields("ip " + command)...); err != nil {
		w.t.Fatalf("ip %s: %v: %s", command, err, out)
	}
}

// refuseJoin checks that a join through n1's management address fails, and that it leaves nothing behind.
func (w *servers) refuseJoin(n *cluster.Node, token string, want api.Code) {
	w.t.Helper()
	members := w.run(w.Nodes[0], "node list -o name", "")
	_, err := api.Post[api.Done](w.t.Context(), n.API(), api.PathJoin, api.Join{Token: token, Address: "10.92.1.1:7420"})
	if err == nil || api.AsError(err).Code != want || !strings.Contains(api.AsError(err).Next, "listen.advertise") {
		w.t.Fatalf("the join of %s: %+v; want the code %s", n.Name, err, want)
	}
	if now := w.run(w.Nodes[0], "node list -o name", ""); now != members {
		w.t.Fatalf("the members after a failed join: %s", now)
	}
	w.run(n, "status", string(api.HealthUninit))
}

// awaitAddress waits until a node is online at host.
func (w *servers) awaitAddress(n *cluster.Node, host string) {
	w.t.Helper()
	w.Wait(n.Name+" is online at "+host, 2*time.Minute, func() (bool, string) {
		s, err := n.Status()
		for _, x := range s.Nodes {
			if x.Name == n.Name {
				return !s.Stale && x.State == api.NodeOnline && x.Raft == host+":7421", cluster.JSON(x)
			}
		}
		return false, fmt.Sprint(err)
	})
}

// TestTheChosenNetwork forms a cluster on the last of three networks, and checks that its nodes stay there.
func TestTheChosenNetwork(t *testing.T) {
	t.Parallel()
	w := newServers(t, 3)
	w.Start()
	n1, n2, n3 := w.Nodes[0], w.Nodes[1], w.Nodes[2]

	t.Log("without --address, the first node takes the NAT address")
	w.run(n1, "init demo", "warning: ")
	w.refuseJoin(n2, w.run(n1, "token create -q", ""), api.CodeUnreachable)
	w.run(n1, "leave --force --yes", "")
	w.await(n1, "status", string(api.HealthUninit))
	if out := w.run(n1, "init demo --address 10.92.2.1 --replicas 3", ""); strings.Contains(out, "warning") {
		t.Error(out)
	}
	w.run(n1, "cluster defaults -o json", `"replicas": 3`)

	t.Log("failed joins do not use up the token")
	token := w.run(n1, "token create -q --uses 2", "")
	firewall := w.storage[1].Reject(testnet.Traffic{DestinationPort: 7421, NewConnections: true})
	w.refuseJoin(n2, token, api.CodeUnreachable)
	firewall.Heal()
	w.run(n2, "join "+token+"@10.92.1.1", "")
	w.ip(n3, "addr del 10.92.2.3/24 dev eth2")
	w.ip(n3, "addr add 10.92.2.2/24 dev eth0") // no other machine sees this duplicate
	w.ip(n3, "route add 10.92.2.1 via 10.92.1.1")
	w.refuseJoin(n3, token, api.CodeConflict)
	w.ip(n3, "route del 10.92.2.1")
	w.ip(n3, "addr del 10.92.2.2/24 dev eth0")
	w.ip(n3, "addr add 10.92.2.3/24 dev eth2")
	w.run(n3, "join "+token+"@10.92.1.2", "") // a follower forwards the requests
	w.WaitForVoters()
	w.await(n3, "join 10.92.1.2 --if-not-exists", "unchanged")
	for _, n := range w.Nodes {
		w.run(n1, "status", n.IP)
	}
	w.await(n1, "volume create v --size 8M --if-not-exists", "")
	if script := w.run(n1, "disk attach v --print h", "10.92.2.3:3260"); strings.Contains(script, "10.92.1.") {
		t.Errorf("the script has a management address:\n%s", script)
	}

	t.Log("a node waits for a late address, although it has a route to the others, and accepts a changed one")
	n3.Shutdown()
	w.ip(n3, "addr del 10.92.2.3/24 dev eth2")
	w.ip(n3, "route add default via 10.92.1.1")
	n3.Start()
	w.await(n3, "status", string(api.ProblemNodeAddressMissing))
	w.run(n1, "node list", n3.IP)
	w.ip(n3, "addr add 10.92.2.33/24 dev eth2")
	w.awaitAddress(n3, "10.92.2.33")
	w.WaitForVoters()

	t.Log("a blank node is restored on the network that it had")
	saved, passphrase := filepath.Join(w.Dir, "saved"), filepath.Join(w.Dir, "passphrase")
	if err := os.WriteFile(passphrase, []byte("a passphrase of this test"), 0o600); err != nil {
		t.Fatal(err)
	}
	w.await(n1, "cluster save "+saved+" --passphrase-file "+passphrase, "")
	for _, n := range w.Nodes {
		n.Shutdown()
	}
	if err := os.Remove(filepath.Join(n2.Dir, "data", "node.json")); err != nil {
		t.Fatal(err)
	}
	n2.Start()
	w.await(n2, "init --restore "+saved+" --passphrase-file "+passphrase+" --yes-i-reset-them n1,n3", "")
	w.awaitAddress(n2, n2.IP)
}

// TestTheOnlyVoterReportsItsMissingAddress covers a node that remains the leader without its address.
func TestTheOnlyVoterReportsItsMissingAddress(t *testing.T) {
	t.Parallel()
	w := newServers(t, 1)
	n1 := w.Nodes[0]
	w.Start()
	w.run(n1, "init one --address 10.92.2.1", "")
	w.run(n1, "status", n1.IP)
	w.ip(n1, "addr del 10.92.2.1/24 dev eth2")
	w.Wait("status reports the address", time.Minute, func() (bool, string) {
		s, err := n1.Status()
		return err == nil && !s.Stale && cluster.Problem(s, api.ProblemNodeAddressMissing, n1.Name) != nil, cluster.JSON(s.Problems)
	})
}

// TestAWrongAdvertisedAddressIsReported covers a typing error in listen.advertise, before init and on a member.
func TestAWrongAdvertisedAddressIsReported(t *testing.T) {
	t.Parallel()
	w := newServers(t, 1)
	n1 := w.Nodes[0]
	w.configure(n1, `advertise = "10.92.2.11"`)
	w.Start()
	if out, err := n1.Command(t.Context(), "clusteradm init one"); err == nil || !strings.Contains(out, "cannot use address 10.92.2.11") {
		t.Fatalf("init: %v\n%s", err, out)
	}
	w.ip(n1, "addr add 10.92.2.11/24 dev eth2")
	w.run(n1, "init one", "")
	w.ip(n1, "addr del 10.92.2.11/24 dev eth2")
	w.await(n1, "status", "(listen.advertise)")
}

// TestTheNetworkOfThePreviousRelease joins a cluster whose leader cannot test the new node's address.
func TestTheNetworkOfThePreviousRelease(t *testing.T) {
	t.Parallel()
	old := release.Previous(t).Bin(t)
	w := newServers(t, 2)
	n1, n2 := w.Nodes[0], w.Nodes[1]
	n1.Programs = old
	n1.UseRealBootID()
	w.Start()
	n1.Init()
	token := w.run(n1, "token create -q", "")
	w.refuseJoin(n2, token, api.CodeUnreachable)

	n1.Stop()
	w.configure(n1, `advertise = "10.92.2.1"`)
	n1.Start()
	w.awaitAddress(n1, n1.IP)
	w.run(n2, "join "+token+"@10.92.1.1", "")
	w.awaitAddress(n2, n2.IP)
}
