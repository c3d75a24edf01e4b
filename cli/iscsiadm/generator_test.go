package iscsiadm

import (
	"math/rand/v2"
	"slices"
	"strings"
)

// This file draws the commands and the iscsid.conf of TestAgainstOpenISCSI.

var (
	drawnTargets = []string{"iqn.2026-01.x:a", "iqn.2026-01.x:b", "iqn.2026-01.x:c"}
	// servedPortals are spellings of the portals at which the test's target listens.
	servedPortals = []string{"127.0.0.1", "127.0.0.1:3260", "127.0.0.2:3260"}
	drawnPortals  = append([]string{"127.0.0.1:3260,1", "127.0.0.2:3260,2", "127.0.0.3:3261", "[::1]:3260,1", "::1"},
		servedPortals...)
	drawnValues = []string{"0", "1", "2", "120", "0512", "4096", "262144", "16777216", "-1", "-20", "4294967296",
		"12x", "", "Yes", "No", "yes", "CHAP", "chap",
		"None", "manual", "automatic", "onboot", "auto", "CRC32C", "None,CRC32C", "MD5", "SHA256,MD5,MD5", "SHA512",
		"tcp", "iser", "two words", "a#b", `"quoted"`}
	// commonSettings are valid pairs that programs and guides set. They must never be refused.
	commonSettings = []assignment{{"node.startup", "automatic"}, {"node.startup", "manual"},
		{"node.conn[0].startup", "automatic"}, {"node.session.auth.authmethod", "CHAP"}, {"node.session.auth.username", "shop"},
		{"node.session.auth.password", "secret # 1"}, {"node.session.auth.chap_algs", "SHA256,MD5"},
		{"node.session.scan", "manual"}, {"node.session.cmds_max", "1024"}, {"node.session.err_timeo.abort_timeout",
			"30"}, {"node.session.initial_login_retry_max", "0"},
		{"node.conn[0].iscsi.DataDigest", "CRC32C"}, {"node.conn[0].timeo.noop_out_interval",
			"0"}, {"node.session.timeo.replacement_timeout", "-1"}}
	// spellings are the long forms of each option, with the shortest unique abbreviation.
	spellings = map[string][]string{"-m": {"--mode", "--m"}, "-T": {"--targetname", "--target", "--ta"},
		"-p": {"--portal"}, "-t": {"--type", "--ty"}, "-o": {"--op", "--o"}, "-n": {"--name", "--na"},
		"-v": {"--value", "--va"}, "-I": {"--interface", "--interf"}, "-P": {"--print", "--pr"}, "-D": {"--discover",
			"--di"}, "-S": {"--show", "--sh"}, "-d": {"--debug", "--de"}}
	// oddOptions are added to commands for which they may be wrong.
	oddOptions = [][]string{{"-I", "eth9"}, {"-I", ""}, {"-T", ""}, {"-T", drawnTargets[0]}, {"-p", servedPortals[0]},
		{"-o", "delete"}, {"-o", "show"}, {"-o", "update"}, {"-o", "frob"}, {"-o", "apply"}, {"-n", "node.startup"},
		{"-v", "manual"}, {"-t", "slp"}, {"-r", "1"}, {"-u"}, {"-R"}, {"-s"}, {"-W"}, {"-S"}, {"-U", "all"}, {"-U",
			"auto"}, {"-L", "auto"}, {"-l", "-u"}, {"-Z"}, {"--port", "127.0.0.1"}, {"--log"}, {"--show=1"},
		{"--nonsense"}, {"stray"}, {"-m", "iface"}}
)

// command is a drawn command line.
type command struct {
	args []string
	// ordinary is true if the command has nothing that we may refuse while open-iscsi accepts it.
	ordinary bool
	// keepsUpdates is true if open-iscsi resets existing records, while we keep what -o update has
	// set.
	keepsUpdates bool
}

type generator struct {
	*rand.Rand
	// nodeNames and discoveryNames are the settings that open-iscsi prints.
	nodeNames, discoveryNames []string
}

func pick[T any](g *generator, list []T) T { return list[g.IntN(len(list))] }

func (g *generator) chance(percent int) bool { return g.IntN(100) < percent }

// setting draws one of the names and a value for it, which is often invalid.
func (g *generator) setting(names []string, tab table) assignment {
	name := pick(g, names)
	for strings.HasPrefix(name, "iface.") && g.chance(90) {
		name = pick(g, names)
	}
	value := pick(g, drawnValues)
	switch s := tab.find(name); {
	case strings.HasPrefix(name, "discovery.sendtargets.timeo"):
		value = pick(g, []string{"120", "600", "soon"}) // A short timeout would expire on a busy machine.
	case s != nil && g.chance(70):
		for range 20 {
			if _, err := s.check(value); err != nil {
				value = pick(g, drawnValues)
			}
		}
	case g.chance(10):
		name += "x"
	}
	return assignment{name, value}
}

// baseConfig sets the settings whose defaults differ from open-iscsi's, and a timeout for a busy
// machine.
const baseConfig = `node.session.auth.chap_algs = MD5
node.session.iscsi.MaxOutstandingR2T = 1
node.conn[0].timeo.login_timeout = 30
node.conn[0].timeo.noop_out_interval = 5
node.conn[0].timeo.noop_out_timeout = 5
node.conn[0].iscsi.HeaderDigest = None
node.conn[0].iscsi.DataDigest = None
discovery.sendtargets.timeo.login_timeout = 120
`

// config draws lines for iscsid.conf.
func (g *generator) config() (text string) {
	for range g.IntN(12) {
		a := g.setting(g.nodeNames, nodeTable)
		if s := nodeTable.find(a.name); s != nil && !s.identity && a.value != "" {
			if _, err := s.check(a.value); err == nil {
				text += a.name + " = " + a.value + "\n"
			}
		}
	}
	return text + pick(g, []string{"", "node.startup = sometimes\n", "node.nonsense = 1\n", "\tnode.startup   =   automatic  \n"})
}

func (g *generator) command() command {
	c := command{ordinary: true}
	var options [][]string
	add := func(option ...string) { options = append(options, option) }
	maybe := func(percent int, option ...string) bool {
		if !g.chance(percent) {
			return false
		}
		add(option...)
		return true
	}
	selectNodes := func(percent int) {
		// We match a tag, and open-iscsi ignores it. With one target, that gives its result or a refusal.
		portal := pick(g, drawnPortals)
		if !maybe(percent, "-T", pick(g, drawnTargets)) {
			portal, _, _ = strings.Cut(portal, ",")
		}
		if maybe(percent, "-p", portal) && strings.Contains(portal, ",") {
			c.ordinary = false
		}
	}
	pairs := func(names []string, tab table, common []assignment) {
		var words []string
		for range 1 + g.IntN(3) {
			a := pick(g, common)
			if g.chance(60) {
				a, c.ordinary = g.setting(names, tab), false
			}
			pair := [][]string{g.spell("-n", a.name), g.spell("-v", a.value)}
			if g.chance(20) {
				slices.Reverse(pair)
			}
			words = append(words, slices.Concat(pair...)...)
		}
		add("-o", "update")
		add(append([]string{""}, words...)...)
	}
	address := func(mode, kind string) {
		add("-m", mode)
		add("-t", kind)
		add("-p", pick(g, servedPortals))
	}
	switch n := g.IntN(100); {
	case n < 12:
		add("-m", "node")
		add("-o", "new")
		selectNodes(100)
		c.keepsUpdates = true
	case n < 40:
		add("-m", "node")
		selectNodes(40)
		pairs(g.nodeNames, nodeTable, commonSettings)
	case n < 46:
		add("-m", "node")
		add("-o", "delete")
		selectNodes(75)
	case n < 54:
		add("-m", "node")
		selectNodes(30)
		maybe(30, "-o", "show")
		maybe(30, "-S")
		maybe(40, "-P", pick(g, []string{"0", "1", "2"}))
	case n < 76:
		if g.chance(60) {
			address("discovery", pick(g, []string{"st", "sendtargets"}))
		} else {
			address("discoverydb", "st")
			add("-D")
		}
		if !maybe(10, "-o", "nonpersistent") && g.chance(50) {
			maybe(50, "-o", "new")
			maybe(40, "-o", "update")
			maybe(50, "-o", "delete")
		}
		maybe(20, "-P", "1")
		c.keepsUpdates = true
	case n < 83:
		address("discoverydb", "st")
		pairs(g.discoveryNames, sendTargetsTable, []assignment{{"discovery.sendtargets.auth.authmethod", "CHAP"},
			{"discovery.sendtargets.auth.username", "shop"}})
	case n < 90:
		address("discoverydb", pick(g, []string{"st", "st", "isns"}))
		maybe(80, "-o", pick(g, []string{"new", "new", "delete", "show"}))
		c.keepsUpdates = true
	case n < 93:
		add("-m", "discovery")
		add("-p", pick(g, servedPortals))
		maybe(80, "-o", pick(g, []string{"new", "delete", "show"}))
	case n < 97:
		add("-m", pick(g, []string{"discovery", "discoverydb"}))
		maybe(50, "-o", "show")
		maybe(60, "-P", "1")
	default:
		add("-m", "iface")
		maybe(50, "-o", "show")
		maybe(30, "-P", "1")
	}
	maybe(15, "-I", "default")
	maybe(5, "-d", "0")
	if maybe(15, pick(g, oddOptions)...) {
		c.ordinary = false
	}
	g.Shuffle(len(options), func(i, j int) { options[i], options[j] = options[j], options[i] })
	for _, option := range options {
		c.args = append(c.args, g.spell(option...)...)
	}
	return c
}

// spell writes an option and its value in one of the forms that getopt_long accepts. If the first
// word is empty, the other words are already spelled.
func (g *generator) spell(option ...string) []string {
	name, rest := option[0], option[1:]
	if name == "" {
		return rest
	}
	long := spellings[name]
	if long == nil {
		return option
	}
	joint := ""
	if g.chance(40) {
		name, joint = pick(g, long), "="
	}
	if len(rest) == 1 && rest[0] != "" && g.chance(25) {
		return []string{name + joint + rest[0]}
	}
	return append([]string{name}, rest...)
}
