package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestStandbysAndFailedEdits checks what a user sees if an edit does not start, and if the standby
// of a service loses its script.
func TestStandbysAndFailedEdits(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestServiceMoves
	t.Parallel()
	c, dir := cluster.New(t, 3, cluster.Profile("wan")).Up(), t.TempDir()
	n := c.Nodes[0]
	write := func(name, start string) {
		t.Helper()
		text := "#!/bin/sh\ncase $1 in start) " + start + ";; stop) rm -f $0.on;; status) test -e $0.on || exit 3;; esac\n"
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(code api.ProblemCode, want bool) {
		t.Helper()
		c.Wait("the problem "+string(code), 2*time.Minute, func() (bool, string) {
			s, err := n.Status()
			has := slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Code == code })
			return err == nil && has == want, cluster.JSON(s.Problems)
		})
	}
	write("good", "touch $0.on")
	write("bad", "echo the certificate is missing; exit 1")
	admOn(t, n, "service", "add", "app", "--script", dir+"/good", "--nodes", "n1,n2", "--check-interval", "1h")

	out, err := exec.CommandContext(t.Context(), filepath.Join(cluster.Bin(t), "clusteradm"), "--socket",
		filepath.Join(n.Run, "clusterd.sock"), "service", "edit", "app", "--set", "good:path="+dir+"/bad",
		"--timeout", "2m").CombinedOutput()
	if err == nil || !strings.Contains(string(out), "runs on n1 with its previous definition") ||
		!strings.Contains(string(out), "the certificate is missing") {
		t.Errorf("the edit returned %v: %s", err, out)
	}
	expect(api.ProblemServiceEditReverted, true)
	admOn(t, n, "service", "start", "app")
	expect(api.ProblemServiceEditReverted, false)

	if err := os.Remove(dir + "/good"); err != nil {
		t.Fatal(err)
	}
	admOn(t, n, "service", "edit", "app", "--priority", "1") // a new version is checked at once
	expect(api.ProblemServiceNoFailover, true)
	if out := admOn(t, n, "service", "plan", "--if", "n1 standby"); !strings.Contains(string(out), "n2: script:good") {
		t.Errorf("the plan does not explain why the service stays:\n%s", out)
	}
	write("good", "touch $0.on")
	expect(api.ProblemServiceNoFailover, false)
}
