package listeners

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/supervisor"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestPortalsOnLinks(t *testing.T) {
	t.Parallel()
	ports := wildcardPorts([]string{":3260", "10.0.0.1:3261", "0.0.0.0:3260", "name:3262"})
	links := []link{{"eth0", true, []netip.Prefix{netip.MustParsePrefix("10.0.0.1/24")}},
		{name: "unplugged"}, {name: "unconfigured", running: true}}
	recorded := []ipc.NetworkPortal{{Prefix: "10.0.0.7/24", Port: 3260, Interface: "eth0"},
		{Prefix: "10.0.1.1/24", Port: 3260, Interface: "unplugged"}, {Prefix: "10.0.1.1/24", Port: 3999, Interface: "unplugged"},
		{Prefix: "10.0.2.1/24", Port: 3260, Interface: "unconfigured"}, {Prefix: "10.0.3.1/24", Port: 3260, Interface: "removed"}}
	const want = "[{10.0.0.1/24 3260 eth0} {10.0.1.1/24 3260 unplugged}]"
	if got := fmt.Sprint(portalsOn(links, ports, recorded)); got != want {
		t.Errorf("%s\nwant %s", got, want)
	}
}

func TestAddressOfTheKernel(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ bound, host, want string }{
		{"10.0.0.1", "10.0.0.1", ""}, {"0.0.0.0", "10.0.0.1", ""}, {"10.0.0.1", "name", ""}, {"10.0.0.1", "10.0.1.1", "10.0.0.1"},
	} {
		if got := otherAddress([]netip.Addr{netip.MustParseAddr(tc.bound)}, tc.host); got != tc.want {
			t.Errorf("%+v: %q", tc, got)
		}
	}
}

// A restart of the worker is advised only if it would end the difference.
func TestProblems(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		report  report
		code    api.ProblemCode
		command string
	}{
		"old worker": {report{Changes: []supervisor.ListenChange{{}}}, api.ProblemNodeListenOutdated,
			"clusteradm upgrade restart-workers n2"},
		"old control process": {report{Changes: []supervisor.ListenChange{{WorkerIsNewer: true}}},
			api.ProblemNodeListenOutdated, ""},
		"kernel":  {report{DLM: "10.0.0.1"}, api.ProblemNodeListenOutdated, ""},
		"missing": {report{Missing: []listener{{"listen.replica", "10.0.0.1:7424"}}}, api.ProblemNodeAddressMissing, ""},
	} {
		got := problemsOf("n2", &tc.report)
		if len(got) != 1 || got[0].Code != tc.code || got[0].Name != "n2" || got[0].Command != tc.command {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
