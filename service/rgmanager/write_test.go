package rgmanager

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// Services survive a round trip through Write and Read, including the features that rgmanager does
// not have.
func TestWrittenAndRead(t *testing.T) {
	t.Parallel()
	type params = map[string]string
	all := []service.Spec{
		{Name: "db", Resources: []service.Resource{
			{Type: "fs", Name: "fs", Params: params{"volume": "db", "directory": "/srv/db", "mkfs": "ext4"}},
			{Type: "ip", Name: "ip-1", Params: params{"address": "192.0.2.50/24"}},
			{Type: "script", Name: "old", Params: params{"path": "/etc/init.d/old"}},
			{Type: "mysql", Name: "mysql", Params: params{"datadir": "/srv/db/mysql", "skip-log-bin": "",
				"init-file": `/srv/"a" & <b>`}},
		}},
		{Name: "web", Depend: "db", Recovery: service.Relocate, MaxRestarts: 3, Window: 5 * time.Minute, Exclusive: true,
			Priority: 7, Domain: service.Domain{Nodes: map[string]int{"n1": 2, "n2": 1, "n3": 0}, Ordered: true,
				Restricted: true},
			Resources: []service.Resource{
				{Type: "script", Name: "first", Params: params{"path": "/opt/first"}},
				{Type: "fs", Name: "data", Params: params{"device": "/dev/disk/by-id/x", "directory": "/srv",
					"fstype": "xfs", "options": "noatime"}},
				{Type: "ocf:heartbeat:docker", Name: "c", Params: params{"name": "box", "type": "t", "param-x": "y",
					"9": "nine"}},
				{Type: "ocf:blockhouse:systemd", Name: "smbd", Params: params{"unit": "smbd.service"}},
			}},
		{Name: "tied", NoProbe: true, Interval: 1500 * time.Millisecond, After: []string{"db", "web"}, With: "db",
			Apart: []string{"back"}, Resources: []service.Resource{
				{Type: "script", Name: "slow", Params: params{"path": "/opt/slow"},
					Timeouts: service.Timeouts{Start: time.Hour, Check: time.Second}},
				{Type: "ip", Name: "a", Params: params{"address": "2001:db8::50/64"},
					Timeouts: service.Timeouts{Stop: time.Minute}},
				{Type: "mariadb", Name: "sql", Params: params{"binlog-do-db": "shop\ncrm\n"}},
			}},
		{Name: "back", Domain: service.Domain{Nodes: map[string]int{"n1": 0}, Failback: true},
			Resources: []service.Resource{{Type: "ip", Name: "a", Params: params{"address": "192.0.2.51"}}}},
	}
	root := element("cluster", "name", "c", "config_version", "1")
	nodes := &clusterconf.Element{Name: "clusternodes"}
	for i, n := range []string{"n1", "n2", "n3"} {
		nodes.Children = append(nodes.Children, element("clusternode", "name", n, "nodeid", number(i+1)))
	}
	root.Children = append(root.Children, nodes, Write(all))
	file := clusterconf.Write(root)
	list, notes := Read(parse(t, "x", file), false)
	var got []service.Spec
	for _, s := range list {
		got = append(got, s.Spec)
	}
	if diff := cmp.Diff(all, got); diff != "" {
		t.Errorf("-want +got:\n%s\n%s", diff, file)
	}
	for _, n := range notes {
		if n.Weight == clusterconf.Refused || strings.Contains(n.Text, "no effect") {
			t.Error(n)
		}
	}
	if Write(nil) != nil {
		t.Error("a cluster without services has an <rm>")
	}
}
