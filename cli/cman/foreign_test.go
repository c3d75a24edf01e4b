package cman

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/text/printable/printabletest"
)

// TestForeignNamesStayText checks that no command prints control characters from untrusted names.
func TestForeignNamesStayText(t *testing.T) {
	t.Parallel()
	bad := printabletest.Spoil(t, status(), "n3", "online", "voter", "leader")
	f := newFake(t, func(int) any { return bad })
	for _, argv := range []string{
		"cman_tool status", "cman_tool nodes", "cman_tool nodes -a", "cman_tool nodes -F id,name,type,addr", "cman_tool services",
		"fence_tool ls", "fence_tool -n ls", "fence_tool dump", "group_tool", "group_tool ls -n", "ccs_tool lsnode",
		"ccs_tool lsfence", "corosync-cmapctl", "clustat", "clustat -f", "clustat -x", "fence_node n1",
	} {
		_, out, errs := f.run(t, strings.Fields(argv)...)
		there := printabletest.Check(t, argv, out)
		printabletest.Check(t, argv+" (errors)", errs)
		if !there && (argv == "cman_tool nodes" || argv == "clustat" || argv == "corosync-cmapctl") {
			t.Errorf("%s: no foreign name comes out, so that nothing is tested:\n%s%s", argv, out, errs)
		}
	}
}
