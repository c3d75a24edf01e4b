package control

import (
	"net/netip"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/addrbook"
)

func localsOf(prefixes ...string) (out addrbook.Locals) {
	for _, p := range prefixes {
		out = append(out, addrbook.Local{Prefix: netip.MustParsePrefix(p), Interface: "eth"})
	}
	return out
}

func TestTheAddressOfTheFirstNode(t *testing.T) {
	t.Parallel()
	server := localsOf("127.0.0.1/8", "192.0.2.1/24", "10.0.0.1/24", "10.0.0.2/24", "fd00::1/64", "fe80::1/64")
	for _, c := range []struct{ flag, advertise, want string }{ // an empty want is a refusal
		{"10.0.0.2", "", "10.0.0.2"}, {"10.0.0.2/24", "", "10.0.0.2"}, {"192.0.2.0/24", "", "192.0.2.1"},
		{"[FD00:0::1]", "", "fd00::1"}, {"fd00::/64", "", "fd00::1"}, {"10.0.0.1", "10.0.0.1", "10.0.0.1"},
		{"10.0.0.1", "192.0.2.1", ""}, {"10.0.0.0/24", "", ""}, {"10.0.0.9", "", ""}, {"10.0.0.1:7420", "", ""},
		{"127.0.0.1", "", ""}, {"0.0.0.0", "", ""}, {"fe80::1%eth", "", ""}, {"n1", "", ""},
	} {
		d := &Daemon{}
		d.cfg.Listen.Advertise = c.advertise
		got, warning, err := d.selectHost(server, "demo", c.flag)
		if got != c.want || warning != "" || c.want == "" && api.AsError(err).Code != api.CodeUsage {
			t.Errorf("--address %s: %q, warning %q, error %v; want %q", c.flag, got, warning, err, c.want)
		}
	}

	d := &Daemon{}
	if got, warning, err := d.selectHost(server, "demo", ""); got != "192.0.2.1" || warning == "" || err != nil {
		t.Errorf("several addresses: %q, warning %q, error %v", got, warning, err)
	}
	if _, warning, _ := d.selectHost(server[:2], "demo", ""); warning != "" {
		t.Errorf("one address: warning %q", warning)
	}
	d.cfg.Listen.API = "10.0.0.1:7420"
	if _, warning, _ := d.selectHost(server, "demo", ""); warning != "" {
		t.Errorf("a configured address: warning %q", warning)
	}
}

func TestARestoredNodeStaysOnItsNetwork(t *testing.T) {
	t.Parallel()
	d, server := &Daemon{}, localsOf("192.0.2.1/24", "10.0.0.7/24")
	for was, want := range map[string]string{"10.0.0.7": "10.0.0.7", "10.0.0.1": "10.0.0.7", "198.51.100.1": "192.0.2.1"} {
		if got, warning := d.restoredHost(server, was); got != want || (warning != "") != (want == "192.0.2.1") {
			t.Errorf("saved at %s: %s, warning %q; want %s", was, got, warning, want)
		}
	}
}

func TestAJoinFromAnotherNetworkWarns(t *testing.T) {
	t.Parallel()
	d, members := &Daemon{}, []string{"198.51.100.1"}
	if got, warning := d.nearHost(localsOf("192.0.2.2/24"), members); got != "192.0.2.2" || warning == "" {
		t.Errorf("only the management network: %s, warning %q", got, warning)
	}
	if got, warning := d.nearHost(localsOf("192.0.2.2/24", "198.51.100.2/24"), members); got != "198.51.100.2" || warning != "" {
		t.Errorf("both networks: %s, warning %q", got, warning)
	}
}
