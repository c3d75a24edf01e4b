package cli

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/cli/lvm"
	"github.com/blockhouse-san/blockhouse/cli/verbs"
)

// The base name of argv[0] selects the command. An unknown name runs clusteradm.
func TestMainSelectsCommandByName(t *testing.T) {
	t.Setenv("BLOCKHOUSE_SOCKET", "/nonexistent/sock")
	for _, c := range []struct {
		argv0 string
		args  []string
		code  int
		text  string // on stderr
	}{
		{"/usr/bin/clusteradm", []string{"status"}, 8, "clusteradm: connect to clusterd at /nonexistent/sock"},
		{"clusteradm-1.2", []string{"status"}, 8, "clusteradm: "},
		{"/x/fence_ack_manual", []string{"-n", "n1"}, 8, "fence_ack_manual: connect to clusterd at /nonexistent/sock"},
		{"tgtadm", []string{"--op", "show", "--mode", "target"}, 107,
			"tgtadm: failed to send request hdr to tgt daemon, Transport endpoint is not connected"},
		{"fence_manual", nil, 1, "fence_manual: missing NODE"},
		{"clusteradm", []string{"compat", "fence_manual"}, 1, "fence_manual: missing NODE"},
	} {
		var out, errs bytes.Buffer
		if code := Main(c.argv0, c.args, strings.NewReader(""), &out, &errs); code != c.code ||
			!strings.Contains(errs.String(), c.text) {
			t.Errorf("%s %q: exit %d, %q", c.argv0, c.args, code, errs.String())
		}
	}
}

// Every compatibility command has a unique name, a binary and a description for compat list.
func TestCompatCommands(t *testing.T) {
	seen := map[string]bool{}
	for _, f := range compatCommands {
		if f.Name == "" || f.Binary == "" || f.Short == "" || f.Main == nil || seen[f.Name] {
			t.Errorf("%+v", f)
		}
		seen[f.Name] = true
	}
	for _, n := range []string{"tgtadm", "tgt-admin", "ietadm", "fence_ack_manual", "fence_manual", "cman_tool",
		"clustat", "fence_tool", "fence_node", "group_tool", "ccs_config_validate", "mkfs-gfs", "gfs_mkfs", "mkfs.gfs2",
		"gfs2_mkfs"} {
		if !seen[n] {
			t.Errorf("no face %s", n)
		}
	}
}

// A link that was created before lvm2 was installed must not hide its command.
func TestLinksYieldToLVM2(t *testing.T) {
	for _, c := range lvm.CompatCommands() {
		if !slices.ContainsFunc(compatCommands, func(f verbs.CompatCommand) bool { return f.Name == c.Name && f.PreferInstalled }) {
			t.Errorf("a link named %s does not run an installed command", c.Name)
		}
	}
}
