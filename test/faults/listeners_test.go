package faults

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// awaitDiscovery waits until a discovery at a portal lists each of the portals in want, as ADDRESS:PORT,TAG.
func (w *twoNetworks) awaitDiscovery(at string, want ...string) {
	w.t.Helper()
	w.Wait(fmt.Sprint("a discovery at ", at, " lists ", want), time.Minute, func() (bool, string) {
		found, err := initiator.Discover(w.t.Context(), at,
			initiator.Config{InitiatorName: "iqn.2026-11.io.blockhouse:host", Dial: w.net.Hub().Dial})
		var listed []string
		for _, x := range found {
			for _, p := range x.Portals {
				listed = append(listed, p.String())
			}
		}
		return !slices.ContainsFunc(want, func(p string) bool { return !slices.Contains(listed, p) }), fmt.Sprint(listed, err)
	})
}

// TestListeners discovers wildcard portals on another network, changes [listen] of a running node, and starts
// that node without the addresses of its listeners.
func TestListeners(t *testing.T) {
	t.Parallel()
	w := newTwoNetworks(t)
	n := w.Nodes[2]
	for _, x := range w.Nodes[:2] {
		if _, err := api.Post[api.Portal](t.Context(), x.API(), api.PathPortals,
			api.PortalAdd{Node: x.Name, Address: "0.0.0.0:3261"}); err != nil {
			t.Fatal(err)
		}
	}
	w.awaitDiscovery("10.91.2.1:3261", "10.91.2.2:3261,2", "10.91.3.2:3260,2", "10.91.3.3:3260,3")

	text, err := os.ReadFile(n.ConfigPath)
	if err != nil {
		t.Fatal(err)
	}
	changed := strings.Replace(string(text), `:3260"]`, `:3260", "10.91.2.3:3260"]`+"\nreplica = \"10.91.3.3:7424\"", 1)
	if err := os.WriteFile(n.ConfigPath, []byte(changed), 0o600); err != nil {
		t.Fatal(err)
	}
	n.Replace()
	n.Start()
	s := w.await("the change is reported", func(s api.Status) bool {
		return cluster.Problem(s, api.ProblemNodeListenOutdated, n.Name) != nil && len(s.Problems) == 1
	})
	if got := s.Nodes[2]; len(got.Portals) != 1 || !slices.Equal(got.OldWorkers, []string{"storage"}) {
		t.Errorf("before the restart of its worker, the node is %s", cluster.JSON(got))
	}
	w.Wait("the worker restarts", 2*time.Minute, func() (bool, string) {
		_, err := api.Post[api.Done](t.Context(), n.API(), api.PathOldWorkers+"/"+n.Name, api.WorkerRestart{})
		return err == nil, fmt.Sprint(err)
	})
	w.awaitDiscovery("10.91.3.1:3260", "10.91.2.3:3260,3", "10.91.3.3:3260,3")
	w.awaitAddresses(0)

	n.Shutdown()
	w.link[0][2].DelAddr()
	w.link[1][2].DelAddr()
	n.Start()
	w.Wait("the node names its missing cluster address", time.Minute, func() (bool, string) {
		s, err := n.Status()
		return cluster.Problem(s, api.ProblemNodeAddressMissing, n.Name) != nil, fmt.Sprint(err, cluster.JSON(s.Problems))
	})
	w.link[0][2].AddAddr()
	w.await("only the portal without an address is reported", func(s api.Status) bool {
		return cluster.Problem(s, api.ProblemPortalListenFailed, "10.91.2.3:3260") != nil && len(s.Problems) == 1
	})
	w.awaitDiscovery("10.91.3.3:3260", "10.91.3.3:3260,3")
	w.link[1][2].AddAddr()
	w.awaitDiscovery("10.91.2.3:3260", "10.91.2.3:3260,3")
	w.awaitAddresses(0)
	w.WaitForIO(w.host, 20)
}
