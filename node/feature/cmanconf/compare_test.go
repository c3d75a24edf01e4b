package cmanconf

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

const switchMetadata = `<resource-agent name="fence_apc" shortdesc="x"><parameters>
<parameter name="ip" required="1" obsoletes="ipaddr"><content type="string"/></parameter><parameter name="ipaddr" deprecated="1"><content type="string"/></parameter>
<parameter name="username" obsoletes="login"><content type="string"/></parameter><parameter name="login" deprecated="1"><content type="string"/></parameter>
<parameter name="password" obsoletes="passwd"><content type="string"/></parameter><parameter name="passwd" deprecated="1"><content type="string"/></parameter>
<parameter name="plug" obsoletes="port"><content type="string"/></parameter><parameter name="port" deprecated="1"><content type="string"/></parameter>
<parameter name="devices"><content type="string"/></parameter></parameters>
<actions><action name="on"/><action name="off"/><action name="reboot"/><action name="status"/></actions></resource-agent>`

// compared runs an import of text against a cluster of n1, n2 and n3.
func compared(t *testing.T, text string, devices []fencing.Device, secrets map[string]map[string]string,
	ways map[string]fencing.Ways) *confImport {
	t.Helper()
	conf, _, err := clusterconf.Parse("f", []byte(text), clusterconf.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if err := conf.Validate(); err != nil {
		t.Fatal(err)
	}
	c := &confImport{conf: conf, cluster: "alpha", voters: 3, devices: devices, secrets: secrets, ways: ways,
		resolve: func(string) (string, error) { return "", errors.New("no such host") },
		metadata: func(name string) (*agent.Metadata, error) {
			switch name {
			case "fence_apc":
				return agent.ParseMetadata([]byte(switchMetadata))
			case "fence_scsi":
				return agent.ParseMetadata([]byte(strings.Replace(switchMetadata, `required="1"`, "", 1)))
			}
			return nil, errors.New("no such program")
		}}
	for i := range 3 {
		c.nodes = append(c.nodes, members.Record{Name: fmt.Sprintf("n%d", i+1), Index: i + 1, Status: members.Member,
			InitiatorName: "iqn.2026-11.x:n"})
	}
	c.compare()
	return c
}

func (c *confImport) refusals() (out []string) {
	for _, n := range c.out.Notes {
		if n.Weight == "refused" {
			out = append(out, fmt.Sprintf("%d: %s: %s", n.Line, n.What, n.Text))
		}
	}
	return out
}

// After a file that uses every feature has been imported, importing it again changes nothing.
// Neither does importing an export.
func TestImportTwice(t *testing.T) {
	t.Parallel()
	b, err := os.ReadFile("../../../config/clusterconf/testdata/full.conf")
	if err != nil {
		t.Fatal(err)
	}
	c := compared(t, string(b), nil, nil, nil)
	if r := c.refusals(); len(r) > 0 || c.out.Refused {
		t.Fatal(r)
	}
	var got []string
	for _, ch := range c.out.Changes {
		got = append(got, ch.Action+" "+ch.Kind+" "+ch.Name+": "+ch.Becomes)
	}
	if diff := cmp.Diff([]string{
		"add fence-device pdu1: fence_apc ip=192.0.2.1 username=apc password=(secret)",
		"add fence-device pdu2: fence_apc ip=192.0.2.2 username=apc password=(secret)",
	}, got[:2]); diff != "" {
		t.Error(diff)
	}
	if want := "add fence-methods n1: target, power (off pdu1:1 and off pdu2:1 and on pdu1:1 and on pdu2:1), manual"; got[3] != want {
		t.Errorf("%q", got[3])
	}
	devices, secrets, ways := []fencing.Device{}, map[string]map[string]string{}, map[string]fencing.Ways{}
	for _, d := range c.setDevices {
		devices = append(devices, d.Device)
		if len(d.secret) > 0 {
			secrets[d.Name] = d.secret
		}
	}
	for _, w := range c.setWays {
		ways[w.Node] = w
	}
	p := status.View{Members: &members.State{Name: "alpha", Members: map[string]*members.Record{}}, Index: 7,
		Raft: status.Raft{Voters: []string{"n1", "n2", "n3"}}}
	for i := range c.nodes {
		p.Members.Members[c.nodes[i].Name] = &c.nodes[i]
	}
	for name, text := range map[string]string{
		"the same file": string(b), "exported": string(clusterconf.Write(confOf(p, devices, secrets, ways))),
		"exported without secrets": string(clusterconf.Write(confOf(p, devices, nil, ways))),
	} {
		again := compared(t, text, devices, secrets, ways)
		if again.out.Refused || len(again.setDevices)+len(again.setWays) > 0 {
			t.Errorf("%s: %v %+v", name, again.refusals(), again.out.Changes)
		}
		for _, ch := range again.out.Changes {
			if ch.Action != api.ActionNone && ch.Kind != "service" { // TestServicesAreImported repeats those
				t.Errorf("%s: %+v", name, ch)
			}
		}
	}
}

// Anything that cannot be imported is reported with its line number before any change is made.
func TestImportRefusals(t *testing.T) {
	t.Parallel()
	conf := func(node, devices string) string {
		return "<cluster name='alpha' config_version='1'><clusternodes>\n" + node +
			"\n</clusternodes><fencedevices>\n" + devices + "\n</fencedevices></cluster>"
	}
	node := func(uses string) string {
		return "<clusternode name='n1' nodeid='1'><fence><method name='1'>" + uses + "</method></fence></clusternode>"
	}
	const pdu = "<fencedevice name='pdu' agent='fence_apc' ipaddr='192.0.2.1'/>"
	for _, x := range []struct{ text, want string }{
		{conf(node("<device name='pdu' passwd='x'/>"), pdu), "2: fence methods of n1: passwd: is a secret"},
		{conf(node("<device name='pdu' action='on'/>"), pdu),
			"2: fence methods of n1: invalid fence method 1 of n1: no step powers the node off"},
		{conf(node("<device name='pdu'/>"), "<fencedevice name='pdu' agent='fence_apc'/>"),
			"4: fence device pdu: fence_apc requires the options [ip]"},
		{conf(node("<device name='pdu'/>"), "<fencedevice name='pdu' agent='fence_apc' ip='1' ipaddr='2'/>"),
			"4: fence device pdu: options ip and ipaddr of fence_apc are aliases but have different values"},
		{conf(node("<device name='pdu'/><device name='man'/>"), pdu+"<fencedevice name='man' agent='fence_manual'/>"),
			"2: fence methods of n1: invalid fence method 1 of n1: a method cannot mix manual confirmation with devices"},
		{conf(node("<device name='pdu'/>")+"<clusternode name='n1.example' nodeid='2'/>", pdu),
			"2: node n1.example: matches cluster member n1, but node n1 in the file matches it too"},
		{strings.Replace(conf(node("<device name='pdu'/>"), pdu), "alpha", "beta", 1),
			"1: name=beta: this cluster is named alpha"},
	} {
		c := compared(t, x.text, nil, nil, nil)
		if r := c.refusals(); !c.out.Refused || len(r) != 1 || !strings.HasPrefix(r[0], x.want) {
			t.Errorf("%s:\n got %q\nwant %s", x.text, r, x.want)
		}
	}
}
