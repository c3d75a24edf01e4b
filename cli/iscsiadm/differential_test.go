package iscsiadm

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/target"
)

// TestAgainstOpenISCSI runs random command sequences with our iscsiadm and with open-iscsi's. If we
// succeed, open-iscsi must succeed with the same output and records. If we fail, nothing may have
// changed, and we either have open-iscsi's exit code or name the next step. Logins are left out,
// because open-iscsi needs the kernel for them.
func TestAgainstOpenISCSI(t *testing.T) {
	t.Parallel()
	theirs := isolate(t)
	if theirs == nil {
		return
	}
	server, err := target.New(target.Options{NopInterval: -1})
	must(t, err)
	defer server.Close()
	c := &comparison{T: t, ours: newHost(t), theirs: theirs, server: server, outcomes: map[string]int{}}
	must(t, os.Remove(filepath.Join(c.ours.dir, "iscsid.conf"))) // Both programs read the one in /etc/iscsi.
	empty := c.snapshot()
	g := &generator{}
	c.configure("")
	g.nodeNames = c.checkEverySetting("-m node -T " + drawnTargets[0] + " -p 127.0.0.1:3260,1")
	// With a password_in, the test's target would have to authenticate in each discovery.
	g.discoveryNames = slices.DeleteFunc(c.checkEverySetting("-m discoverydb -t st -p 127.0.0.1"),
		func(n string) bool { return strings.HasSuffix(n, "password_in") })

	first := testproc.Number(t, "SIM_FROM", testproc.Seed(t, 1))
	for seed := first; seed < first+testproc.Count(t, 8); seed++ {
		t.Run(fmt.Sprint("SIM_FROM=", seed), func(t *testing.T) {
			c.T, c.history, c.updated = t, nil, map[string]bool{}
			c.restore(empty)
			g.Rand = rand.New(rand.NewPCG(uint64(seed), 0))
			c.sequence(g)
		})
	}
	t.Log(c.outcomes)
	if c.outcomes[sameResult] <= c.outcomes[onlyWeRefuse] {
		t.Errorf("we refused too many commands for a comparison: %v", c.outcomes)
	}
}

const (
	sameResult   = "same result"
	bothRefuse   = "both refuse"
	onlyWeRefuse = "only we refuse"
	duplicate    = "open-iscsi makes a duplicate"
)

type comparison struct {
	*testing.T
	ours     *host
	theirs   *openISCSI
	server   *target.Server
	history  []string
	updated  map[string]bool // updated has the settings that the sequence has changed with -o update.
	outcomes map[string]int
}

func (c *comparison) dirs() []string     { return append([]string{c.ours.dir}, c.theirs.dirs...) }
func (c *comparison) snapshot() snapshot { return takeSnapshot(c, c.dirs()...) }

func (c *comparison) restore(s snapshot) {
	if !maps.Equal(s, c.snapshot()) {
		s.restore(c, c.dirs()...)
	}
}

func (c *comparison) fatalf(format string, a ...any) {
	c.Helper()
	c.Fatalf("%s\nafter:\n%s", fmt.Sprintf(format, a...), strings.Join(c.history, "\n"))
}

// sequence runs 30 commands, and sometimes changes the targets or iscsid.conf between them.
func (c *comparison) sequence(g *generator) {
	for i := range 30 {
		if i == 0 || g.chance(12) {
			c.serve(g)
		}
		if i == 0 || g.chance(5) {
			c.configure(g.config())
		}
		c.step(g.command())
	}
}

// configure writes the iscsid.conf that both programs read.
func (c *comparison) configure(text string) {
	c.history = append(c.history, fmt.Sprintf("iscsid.conf: %q", text))
	must(c, write(filepath.Join(hostDir, "iscsid.conf"), baseConfig+text))
}

// serve draws the targets that a discovery returns, and their portals.
func (c *comparison) serve(g *generator) {
	both := []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:3260"), netip.MustParseAddrPort("127.0.0.2:3260")}
	// This target admits no initiator, and keeps both portals open.
	conf := target.Config{Targets: []target.Target{{IQN: "iqn.2026-01.x:hidden", TPGT: 1, RelPort: 1, Portals: both}}}
	for _, name := range drawnTargets {
		if g.chance(70) {
			x := target.Target{IQN: name, TPGT: 1, RelPort: 1, Portals: both[:1+g.IntN(2)],
				ACL: target.ACL{Names: []string{hostName}}}
			conf.Targets = append(conf.Targets, x)
			c.history = append(c.history, fmt.Sprint("serving ", name, x.Portals))
		}
	}
	must(c, c.server.Apply(conf))
}

// checkEverySetting creates a record, sets each of open-iscsi's settings to the value that it has,
// and returns their names. Both programs must give the same exit codes.
func (c *comparison) checkEverySetting(selector string) (names []string) {
	args := strings.Fields(selector)
	c.step(command{args: append(args, "-o", "new"), ordinary: true})
	for l := range strings.Lines(c.theirs.exec(args...).out) {
		if name, value, ok := strings.Cut(strings.TrimSpace(l), " = "); ok {
			names = append(names, name)
			update := append(args, "-o", "update", "-n", name, "-v", strings.TrimPrefix(value, emptyValue))
			if ours, theirs := c.ours.exec(update...), c.theirs.exec(update...); ours.code != theirs.code {
				c.fatalf("%q: we give %+v, and open-iscsi gives %+v", update, ours, theirs)
			}
		}
	}
	if len(names) == 0 {
		c.fatalf("open-iscsi prints no record for %s", selector)
	}
	return names
}

func (c *comparison) step(cmd command) {
	c.history = append(c.history, fmt.Sprintf("%q", cmd.args))
	before, ourFiles := c.snapshot(), takeSnapshot(c, c.ours.dir)
	ours, theirs := c.ours.exec(cmd.args...), c.theirs.exec(cmd.args...)
	if ours.code != 0 {
		explained := strings.Contains(ours.err, "\nnext: ") || strings.Contains(ours.err, helpVerbose)
		if ours.code != theirs.code && (cmd.ordinary || !explained) && !c.mutualCHAPIncomplete(ours) {
			c.fatalf("we give %+v, and open-iscsi gives %+v", ours, theirs)
		}
		// A discovery that finds nothing still stores its address.
		if !maps.Equal(ourFiles, takeSnapshot(c, c.ours.dir)) && !strings.Contains(ours.err, "No portals found") {
			c.fatalf("the command changed records although it failed: %+v", ours)
		}
		c.outcomes[map[bool]string{true: onlyWeRefuse, false: bothRefuse}[theirs.code == 0]]++
		c.restore(before)
		return
	}
	if theirs.code != 0 || !slices.Equal(normalize(ours.out), normalize(theirs.out)) {
		c.fatalf("we give %+v, and open-iscsi gives %+v", ours, theirs)
	}
	if maps.Equal(before, c.snapshot()) {
		c.outcomes[sameResult]++
		return
	}
	ourRecords, ourDuplicate := allRecords(c.ours.exec)
	theirRecords, theirDuplicate := allRecords(c.theirs.exec)
	switch {
	case ourDuplicate:
		c.fatalf("we have two records for one portal")
	case theirDuplicate:
		c.outcomes[duplicate]++
		c.restore(before)
		return
	case !slices.Equal(slices.Sorted(maps.Keys(ourRecords)), slices.Sorted(maps.Keys(theirRecords))):
		c.fatalf("we have the records %q, and open-iscsi has %q", slices.Sorted(maps.Keys(ourRecords)),
			slices.Sorted(maps.Keys(theirRecords)))
	}
	for selector, want := range theirRecords {
		got := ourRecords[selector]
		if len(got) != len(want) {
			c.fatalf("%s: we have %v, and open-iscsi has %v", selector, got, want)
		}
		for name, value := range want {
			if got[name] == value {
				continue
			}
			if !cmd.keepsUpdates || !c.updated[name] {
				c.fatalf("%s: %s is %q, and %q in open-iscsi", selector, name, got[name], value)
			}
			// Bring open-iscsi's record back in line, so that the sequence can continue.
			c.theirs.exec(append(strings.Fields(selector), "-o", "update", "-n", name, "-v",
				strings.TrimPrefix(got[name], emptyValue))...)
		}
	}
	parsed, _ := parse(cmd.args) // The command has succeeded.
	for _, a := range parsed.assignments {
		c.updated[a.name] = true
	}
	c.outcomes[sameResult]++
}

// mutualCHAPIncomplete reports whether a discovery was refused because of an earlier update.
func (c *comparison) mutualCHAPIncomplete(r result) bool {
	return c.updated[discoveryAuth+"username_in"] && strings.Contains(r.err, "mutual CHAP needs it")
}

// normalize returns the lines of an output in sorted order, because open-iscsi's order depends on
// the filesystem. It leaves out the interface iser, and corrects the names in open-iscsi's iSNS
// record.
func normalize(out string) []string {
	if strings.Contains(out, "discovery.type = isns") {
		out = strings.ReplaceAll(out, "discovery.sendtargets.", "discovery.isns.")
	}
	lines := slices.DeleteFunc(strings.Split(out, "\n"),
		func(l string) bool { return l == "Iface: iser" || strings.HasPrefix(l, "iser ") })
	slices.Sort(lines)
	return lines
}

// allRecords returns the settings of all records, by the options that select each record.
func allRecords(exec func(...string) result) (records map[string]map[string]string, duplicate bool) {
	settings := func(text string) map[string]string {
		values := map[string]string{}
		for _, l := range normalize(text) {
			if name, value, ok := strings.Cut(l, " = "); ok {
				values[name] = value
			}
		}
		return values
	}
	records = map[string]map[string]string{}
	for text := range strings.SplitSeq(exec("-m", "node", "-o", "show", "-S").out, "# END RECORD") {
		if v := settings(text); len(v) > 0 {
			selector := fmt.Sprintf("-m node -T %s -p %s:%s", v["node.name"], bracket(v["node.conn[0].address"]),
				v["node.conn[0].port"])
			duplicate = duplicate || records[selector] != nil
			records[selector] = v
		}
	}
	for l := range strings.Lines(exec("-m", "discoverydb").out) {
		address, kind, _ := strings.Cut(strings.TrimSpace(l), " via ")
		selector := "-m discoverydb -t " + kind + " -p " + address
		records[selector] = settings(exec(strings.Fields(selector + " -S")...).out)
	}
	return records, duplicate
}
