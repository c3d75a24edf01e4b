// Package e2e tests the whole product with real processes on this machine.
package e2e

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

func TestMain(m *testing.M) {
	flag.Parse()
	// Each test has its own cluster, which mostly waits for elections and leases, so two processors
	// can run four tests at a time.
	if f := flag.Lookup("test.parallel"); f != nil {
		_ = f.Value.Set("4")
	}
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

// local sends a GET request for a path outside /v1 to the node's local socket, and returns the
// status code and the body.
func local(t *testing.T, n *cluster.Node, path string) (int, string) {
	t.Helper()
	h := &http.Client{Timeout: 10 * time.Second,
		Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", filepath.Join(n.Run, "clusterd.sock"))
		}}}
	defer h.CloseIdleConnections()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://clusterd"+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	r, err := h.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	if err != nil {
		t.Fatal(err)
	}
	return r.StatusCode, string(b)
}

// pauseAll pauses nodes that are about to fail together. Killing a node can take longer than a
// lease, so the nodes that still run would otherwise evict it or take over its volumes.
func pauseAll(nodes ...*cluster.Node) {
	for _, n := range nodes {
		n.Signal(syscall.SIGSTOP)
	}
}

// writeExecutable writes a script. It blocks forks meanwhile, because a child that inherits the
// open file makes the script fail with ETXTBSY.
func writeExecutable(name, text string) error {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	return os.WriteFile(name, []byte(text), 0o755)
}

// TestThreeNodesAndALUN walks through an administrator's first steps, on a node that need not be
// the leader.
func TestThreeNodesAndALUN(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3)
	n1 := c.Nodes[0]
	n1.Start()
	if code, body := local(t, n1, "/readyz"); code != http.StatusServiceUnavailable || !strings.Contains(body, "uninitialised") {
		t.Errorf("readyz of a node without a cluster: %d %s", code, body)
	}
	if s, err := n1.Status(); err != nil || s.Health != api.HealthUninit || len(s.Problems) != 1 {
		t.Errorf("status of a node without a cluster: %s, %v", cluster.JSON(s), err)
	}
	if err := n1.Proc().Stop(); err != nil {
		t.Fatal(err)
	}
	c.Up()

	l := lun(t, c, "n3", 64<<20)
	if l.LUN != 1 || len(l.URLs) != 1 || l.State != api.HealthDegraded || !strings.HasPrefix(l.WWID, "36") {
		t.Errorf("lun create answered %s", cluster.JSON(l))
	}
	for _, n := range c.Nodes {
		// On a busy machine a lease renewal may be late at this moment, and status would report
		// that.
		c.Wait(n.Name+" reports three voters and one problem", 30*time.Second, func() (bool, string) {
			s, err := n.Status()
			return err == nil && !s.Stale && s.Quorum.Quorate && len(s.Quorum.Voters) == 3 && s.Quorum.Survives == 1 &&
				s.Health == api.HealthDegraded &&
				len(s.Problems) == 1 && s.Problems[0].Code == api.ProblemVolumeSingleReplica, fmt.Sprint(err, cluster.JSON(s))
		})
		c.Wait(n.Name+" is ready", 30*time.Second, func() (bool, string) {
			code, body := local(t, n, "/readyz")
			return code == http.StatusOK, body
		})
	}
	c.Wait("the leader exports its metrics", time.Minute, func() (bool, string) {
		_, m := local(t, c.Leader(), "/metrics")
		// Check one metric each from raft (hashicorp/go-metrics), raft-boltdb (armon/go-metrics)
		// and Blockhouse.
		for _, want := range []string{"raft_commitTime", "raft_boltdb_storeLogs", "blockhouse_fsm_applied_index",
			"blockhouse_stream_accepted_total"} {
			if !strings.Contains(m, want) {
				return false, want + " is missing"
			}
		}
		return true, ""
	})
}

// TestLeave checks that a node with data cannot leave, that a node without data can leave and
// rejoin, and that a witness only votes.
func TestLeave(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	lun(t, c, "n3", 1<<20)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	leave := func(n *cluster.Node) error {
		_, err := api.Post[api.Done](ctx, n.API(), api.PathLeave, api.Leave{})
		return err
	}
	if err := leave(c.Node("n3")); err == nil || api.AsError(err).Code != api.CodeRefused ||
		!strings.Contains(err.Error(), "v1") {
		t.Errorf("n3 has the only replica of v1, but leave returned: %v", err)
	}
	// The leader may leave too. It transfers its leadership first.
	lead := c.Leader()
	if lead.Name == "n3" {
		lead = c.Node("n1")
	}
	before := certificates(t, lead)
	if err := leave(lead); err != nil {
		t.Fatalf("leave of %s: %v", lead.Name, err)
	}
	c.Wait("the node is no longer in a cluster", 30*time.Second, func() (bool, string) {
		s, err := lead.Status()
		return err == nil && s.Health == api.HealthUninit, string(s.Health)
	})
	if left := keysIn(t, filepath.Join(lead.Dir, "data")); len(left) > 0 {
		t.Errorf("%s has left and still has keys of the cluster: %v", lead.Name, left)
	}
	rest := c.Node("n2")
	if lead == rest {
		rest = c.Node("n1")
	}
	c.Wait("two nodes are left, and no fence is pending", 30*time.Second, func() (bool, string) {
		s, err := rest.Status()
		return err == nil && len(s.Nodes) == 2 && !slices.Contains(s.Quorum.Voters, lead.Name) && len(s.Fences) == 0,
			fmt.Sprint(err, cluster.JSON(s))
	})
	if d, err := api.Delete(ctx, rest.API(), api.PathNodes+"/"+lead.Name); err != nil ||
		strings.Contains(d.Message, "still holds the cluster's keys") {
		t.Errorf("%s has left without the keys, but removing it returned: %v, %q", lead.Name, err, d.Message)
	}
	for _, k := range []string{"storage.pid", "locks.pid"} {
		if b, err := os.ReadFile(filepath.Join(lead.Run, k)); err == nil && workerRuns(lead, k) {
			t.Errorf("a worker of the node that left still runs: %s", b)
		}
	}
	lead.Join(rest)
	w := c.Add("w1")
	w.WriteConfig("[roles]\nwitness = true\nstorage = false\nhost = false")
	w.Start()
	w.Join(rest)
	c.Wait("four members, three of them voting", 60*time.Second, func() (bool, string) {
		s, err := rest.Status()
		if err != nil {
			return false, err.Error()
		}
		return len(s.Nodes) == 4 && len(s.Quorum.Voters) == 3 && len(s.Quorum.Online) == 3, cluster.JSON(s.Quorum)
	})
	for _, n := range c.Nodes {
		c.Wait(n.Name+" refuses the certificate of the removed node", 30*time.Second, func() (bool, string) {
			said := getAPI(t, &before.Cert, "99", n)
			return strings.Contains(said, "a machine that was removed as node "+lead.Name+";"), said
		})
	}
	s, err := rest.Status()
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range s.Nodes {
		switch n.Name {
		case "w1":
			if !slices.Contains(n.Roles, "witness") || len(n.Workers) != 0 || len(n.Portals) != 0 {
				t.Errorf("the witness is %s", cluster.JSON(n))
			}
		case lead.Name:
			if n.Incarnation <= 1 { // an incarnation number is never reused
				t.Errorf("%s came back in incarnation %d", n.Name, n.Incarnation)
			}
		}
	}

	// The audit log must get the one request after which a follower cannot write to the cluster.
	admOn(t, w, "leave", "--yes")
	c.Wait("the audit log has the request", time.Minute, func() (bool, string) {
		l, err := api.Get[api.List[api.AuditEntry]](t.Context(), rest.API(), api.PathAudit)
		isLeave := func(e api.AuditEntry) bool { return e.Path == api.PathLeave && e.Node == w.Name }
		return slices.ContainsFunc(l.Items, isLeave), fmt.Sprint(err, l.Items)
	})
}

// keysIn returns the files under a data directory that hold cluster keys.
func keysIn(t *testing.T, dir string) (out []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(p string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		if filepath.Ext(p) == ".key" {
			out = append(out, p)
		}
		if d.Name() == "node.json" {
			b, err := os.ReadFile(p)
			if err != nil || bytes.Contains(b, []byte("_key")) {
				out = append(out, p)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}
