package nas

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

func TestChecksAreFewUntilOneFails(t *testing.T) {
	var endpoints []endpoint
	for i := range 256 {
		endpoints = append(endpoints, endpoint{fmt.Sprint("s", i), nashost.PortSMB})
	}
	var c shareChecks
	seen := map[endpoint]bool{}
	round := func(err error) (opened, reported int) {
		results := map[endpoint]error{}
		for _, e := range c.choose(endpoints) {
			results[e], seen[e] = err, true
		}
		c.record(results)
		return len(results), len(c.report(endpoints))
	}
	for range len(endpoints) / checksPerRound {
		if opened, _ := round(nil); opened != checksPerRound {
			t.Fatalf("a round opens %d endpoints", opened)
		}
	}
	if len(seen) != len(endpoints) {
		t.Errorf("only %d endpoints were opened", len(seen))
	}
	broken := errors.New("broken")
	for i, step := range []struct {
		err              error
		opened, reported int
	}{{broken, 32, 0}, {nil, 256, 0}, {broken, 32, 0}, {broken, 256, 32}, {broken, 256, 256}, {nil, 256, 0}, {nil, 32, 0}} {
		if opened, reported := round(step.err); opened != step.opened || reported != step.reported {
			t.Errorf("round %d opens %d and reports %d endpoints, want %+v", i, opened, reported, step)
		}
	}
}

func TestSambaRestartsOnceAfterACompleteUpgrade(t *testing.T) {
	incomplete := errors.New("a library is missing")
	u := sambaUpgrade{running: "old"}
	due := func(installed string) bool {
		u.since = u.since.Add(-settleTime)
		return u.due(installed, true, func() error { return incomplete })
	}
	if slices.ContainsFunc([]string{"old", "old", "new", "new"}, due) {
		t.Fatal("Samba restarts without an upgrade, or although the new smbd cannot run")
	}
	incomplete = nil
	if got := []bool{due("newer"), due("newer"), due("newer")}; !slices.Equal(got, []bool{false, true, false}) {
		t.Errorf("the restarts are %v; want one, after the files have settled", got)
	}
}

func TestWhoIsReadOnlyAfterARestore(t *testing.T) {
	own, other := netip.MustParseAddr("192.0.2.60"), netip.MustParseAddr("192.0.2.61")
	one, two := []netip.Addr{netip.MustParseAddr("192.0.2.1")}, []netip.Addr{netip.MustParseAddr("192.0.2.2")}
	old, same := served{Address: own, Generation: "old", SMB: true, Clients: two}, served{Address: own, Generation: "new", SMB: true}
	restricted := same
	restricted.ReadOnly = &nashost.ReadOnly{Clients: two, Token: "kept"}
	type last = nashost.LastServer
	for name, c := range map[string]struct {
		volume served
		last   last
		want   string
	}{
		"failover":                    {same, last{Generation: "new"}, "nobody"},
		"failover with a restriction": {restricted, last{Generation: "new"}, "[192.0.2.2]"},
		"rollback without clients":    {old, last{Generation: "old", Complete: true}, "nobody"},
		"rollback with a client":      {old, last{Generation: "old", Complete: true, Clients: one}, "[192.0.2.1]"},
		"snapshot of release 0.3.0":   {served{}, last{Generation: "old", Complete: true, Clients: one}, "[192.0.2.1]"},
		"promotion after a crash":     {old, last{Generation: "old"}, "all"},
		"return to the first volume":  {restricted, last{Generation: "clone", Complete: true, Clients: one}, "[192.0.2.1 192.0.2.2]"},
		"recovered site":              {old, last{}, "all"},
		"backup at a new address":     {served{Address: other, Generation: "old", SMB: true}, last{}, "nobody"},
		"upgrade":                     {served{}, last{}, "nobody"},
	} {
		got := "nobody"
		if r := c.volume.next(own, "new", c.last).ReadOnly; r != nil && r.All {
			got = "all"
		} else if r != nil {
			got = fmt.Sprint(r.Clients)
		}
		if got != c.want {
			t.Errorf("%s: read-only for %s, want %s", name, got, c.want)
		}
	}
}

func TestClientsAreKnownOnlyAfterAStop(t *testing.T) {
	one := []netip.Addr{netip.MustParseAddr("192.0.2.1")}
	for i, c := range []struct {
		volume   served
		finished bool
		want     string
	}{
		{served{}, false, "{ true []}"},
		{served{SMB: true, Clients: one}, false, "{ false []}"},
		{served{SMB: true, Clients: one}, true, "{ true [192.0.2.1]}"},
		{served{SMB: true, ReadOnly: &nashost.ReadOnly{Clients: one}}, true, "{ true [192.0.2.1]}"},
		{served{SMB: true, ReadOnly: &nashost.ReadOnly{All: true}}, true, "{ false []}"},
	} {
		if got := fmt.Sprint(c.volume.forNextServer(c.finished)); got != c.want {
			t.Errorf("case %d: got %s, want %s", i, got, c.want)
		}
	}
}

func TestClientsOfALostSmbdAreKept(t *testing.T) {
	one, now := []netip.Addr{netip.MustParseAddr("192.0.2.1")}, time.Now()
	var c smbClients
	for i, step := range []struct {
		connected []netip.Addr
		smbdRuns  bool
		after     time.Duration
		want      int
	}{{one, true, 0, 1}, {nil, true, 0, 0}, {one, true, 0, 1}, {nil, false, 0, 1}, {nil, true, time.Minute, 1}, {nil, true, returnTime, 0}} {
		c.update(step.connected, step.smbdRuns, now.Add(step.after))
		if got := c.list(); len(got) != step.want {
			t.Errorf("step %d: the clients are %v, want %d", i, got, step.want)
		}
	}
}

func TestOnlyUsedVersionsFlushTheCache(t *testing.T) {
	const kept, added = "/.snapshots/a/1", "/.snapshots/a/2"
	before, now := map[string]bool{kept: true}, map[string]bool{kept: true, added: true}
	line := func(dir string) string { return dir + "\t192.0.2.0/24(ro)\n" }
	cached := "#path domain(flags)\n" + line(nasconf.SharesDir) + line(nasconf.SharesDir+"/a") + line(nasconf.SharesDir+kept)
	for extra, want := range map[string]bool{"": false, line("# " + nasconf.SharesDir + added): true, line("/"): true} {
		if got := hasChangedVersion(cached+extra, before, now); got != want {
			t.Errorf("with %q in the cache: got %t, want %t", extra, got, want)
		}
	}
}

func TestAlmostFull(t *testing.T) {
	full := false
	for _, step := range []struct {
		free int64
		want bool
	}{{100, false}, {99, true}, {149, true}, {150, false}, {-5, true}} {
		full = almostFull(1000, step.free, full)
		if full != step.want {
			t.Errorf("with %d of 1000 free: got %t", step.free, full)
		}
	}
}
