package verbs

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
)

// lockProgram starts a client on a node, and returns a function that takes locks in the lockspace
// "jobs".
func lockProgram(t *testing.T, c *dlmtest.Cluster, node int) (lock func(name string, m dlm.Mode, note string) error) {
	t.Helper()
	k, err := dlm.Open(t.Context(), c.Socket(node))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = k.Close() })
	s, err := k.Space(t.Context(), "jobs")
	if err != nil {
		t.Fatal(err)
	}
	return func(name string, m dlm.Mode, note string) error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := s.Lock(ctx, name, m, dlm.Note(note))
		return err
	}
}

// This test checks the output about locks, and about clients that wait for each other, for users
// and for scripts.
func TestLocksAreShown(t *testing.T) {
	t.Parallel()
	c := dlmtest.New(t, 2)
	f := newFake(t, map[string]any{"GET " +
		api.PathLockspaces: api.List[api.Lockspace]{Items: []api.Lockspace{{Name: "clusterd:jobs"}, {Name: "gfs"}}}})
	if err := os.Symlink(c.Socket(1), filepath.Join(filepath.Dir(f.socket), dlm.SocketName)); err != nil {
		t.Fatal(err)
	}
	lock := func(args ...string) (string, string) {
		t.Helper()
		r := f.run(t, "", append([]string{"lock"}, args...)...)
		if r.code != 0 {
			t.Fatalf("lock %q: exit status %d, %s", args, r.code, r.err)
		}
		out := regexp.MustCompile(`-?\d+d\d+h`).ReplaceAllString(r.out, "TIME") // the test's clock is fixed
		return regexp.MustCompile(` +`).ReplaceAllString(strings.ReplaceAll(out, strconv.Itoa(os.Getpid()), "PID"), " "), r.err
	}
	shows := func(want string, args ...string) {
		t.Helper()
		if out, _ := lock(args...); out != want {
			t.Errorf("lock %q writes\n%s, and not\n%s", args, out, want)
		}
	}
	if out, errs := lock("list"); out != "" || errs != "no locks\n" {
		t.Errorf("without locks there are %q, %q", out, errs)
	}

	if out, errs := lock("who", "a"); out != "" || errs != "lock a is not held\n" {
		t.Errorf("who has a lock that nobody has: %q, %q", out, errs)
	}

	one, two := lockProgram(t, c, 1), lockProgram(t, c, 2)
	readers := []error{one("shared", dlm.PR, "reader"), two("shared", dlm.PR, "reader"), one("a", dlm.EX, "first"),
		two("b", dlm.EX, "second")}
	for _, err := range readers {
		if err != nil {
			t.Fatal(err)
		}
	}
	var wg sync.WaitGroup // clients that wait until their lock managers stop
	wg.Go(func() { _ = one("b", dlm.EX, "first") })
	for out := ""; !strings.Contains(out, "n1"); out, _ = lock("waiters", "-o", "json") {
	}
	shows("LOCK NODE PID REQUESTED DURATION BLOCKED BY COMMAND\nb n1 PID EX TIME n2 pid PID first\n", "waiters")
	shows("LOCK MODE HELD BY DURATION WAITING COMMAND\na EX n1 pid PID TIME 0 first\nb EX n2 pid PID TIME 1 "+
		"second\nshared PR n1 pid PID,n2 pid PID TIME 0 reader\n", "list")
	shows("a\nb\nshared\n", "list", "-o", "name")
	shows("NODE PID MODE DURATION COMMAND\nn2 PID EX TIME second\n", "who", "b")
	shows("n2\n", "who", "b", "-o", "name")
	if out, _ := lock("show", "b"); !strings.Contains(out, "held by: n2 pid PID\n") || !strings.Contains(out,
		"\nwaiters, in queue order:\n NODE PID REQUESTED DURATION BLOCKED BY COMMAND\n n1 PID EX") {
		t.Errorf("lock show b writes\n%s", out)
	}
	if out, _ := lock("top", "-n", "1"); !strings.Contains(out, "3 locks\nLOCK MODE HELD BY DURATION WAITING COMMAND\nb EX") {
		t.Errorf("lock top writes\n%s", out)
	}
	if _, errs := lock("waiters"); errs != "" {
		t.Errorf("nobody waits in a circle, and it says %q", errs)
	}

	wg.Go(func() { _ = two("a", dlm.EX, "second") })
	errs := ""
	for errs == "" {
		_, errs = lock("waiters")
	}
	pid := " pid " + strconv.Itoa(os.Getpid())
	if errs != "warning: deadlock detected; stop one of these processes to resolve it: n2"+pid+" waits for a, n1"+pid+
		" waits for b\n" {
		t.Errorf("of a circle it says %q", errs)
	}
	out, _ := lock("waiters", "-o", "json")
	var l api.List[lockUse]
	if err := json.Unmarshal([]byte(strings.ReplaceAll(out, "PID", "1")), &l); err != nil ||
		l.Kind != "LockWaiterList" || len(l.Items) != 2 || l.Items[0].Deadlock == "" {
		t.Errorf("as JSON: %s, %v", out, err)
	}
	c.Stop(1)
	c.Stop(2)
	wg.Wait()
}

// Nested commands can deadlock too, although each of them takes only one lock.
func TestDeadlockOfNestedCommands(t *testing.T) {
	t.Parallel()
	use := func(lock, node string, pid int, what string, held, wants dlm.Mode) lockUse {
		return lockUse{Lock: lock, Node: node, PID: pid, What: what,
			Holder: dlm.Holder{Node: node, Client: uint32(pid), Held: held, Wants: wants}}
	}
	all := func(last string) []lockUse {
		return []lockUse{
			use("a", "n1", 1, "x", dlm.EX, dlm.None),
			use("a", "n2", 13, "x"+last, dlm.None, dlm.EX),
			use("b", "n2", 11, "x", dlm.EX, dlm.None),
			use("b", "n1", 2, "x (within pid 1)", dlm.None, dlm.EX),
			use("c", "n2", 12, "x (within pid 11)", dlm.PR, dlm.None),
		}
	}
	circle, chain := all(" (within pid 12)"), all("")
	findWaits(circle)
	findWaits(chain)
	for i, want := range []string{"", "x", "", "x", ""} {
		if got := circle[i].Deadlock; (got == "") != (want == "") || want != "" &&
			got != "n2 pid 13 waits for a, n1 pid 2 waits for b" {
			t.Errorf("use %d is in circle %q", i, got)
		}
		if got := chain[i].Deadlock; got != "" {
			t.Errorf("use %d is in circle %q, and there is none", i, got)
		}
	}
}
