package cmanconf

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/rgmanager"
)

const oneService = `<cluster name="alpha" config_version="1"><clusternodes><clusternode name="n1.example.org" nodeid="1"/><clusternode name="n2" nodeid="2"/><clusternode name="n3" nodeid="3"/></clusternodes>
<rm><failoverdomains><failoverdomain name="d" ordered="1"><failoverdomainnode name="n2" priority="2"/><failoverdomainnode name="n1.example.org" priority="1"/></failoverdomain></failoverdomains>
<service name="web" domain="d"><ip address="192.0.2.1"><script name="x" file="/opt/x"/><fs name="data" device="/dev/sdb" mountpoint="/srv"/></ip></service></rm></cluster>`

func servicesOf(c *confImport) (out []api.ClusterConfChange) {
	for _, ch := range c.out.Changes {
		if ch.Kind == "service" {
			out = append(out, ch)
		}
	}
	return out
}

// Imported services use this cluster's node names, keep the resource order of the file, and are not
// started by the import.
func TestServicesAreImported(t *testing.T) {
	t.Parallel()
	take := func(have map[string]*service.Service) *confImport {
		c := compared(t, oneService, nil, nil, nil)
		c.out, c.setServices, c.have = api.ClusterConfImported{}, nil, have
		c.services()
		for _, n := range c.out.Notes {
			if c.out.Refused && strings.Contains(n.Text, "clusteradm service start") {
				t.Errorf("a refused import reports a service as imported: %v, and %+v", c.refusals(), n)
			}
		}
		return c
	}
	c := take(nil)
	ch := servicesOf(c)
	if len(ch) != 1 || ch[0].Action != api.ActionAdd ||
		ch[0].Becomes != "ip:192.0.2.1, script:x, fs:data; on n1, n2, or on other nodes when these are down" {
		t.Fatalf("%+v, refused %v", ch, c.refusals())
	}
	set := c.setServices[0]
	if !set.Disabled || set.Spec.Domain.Nodes["n1"] != 1 {
		t.Errorf("%+v", set)
	}

	have := &service.Service{Spec: set.Spec, Version: 7, Owner: &service.Owner{Node: "n2"}}
	all := map[string]*service.Service{"web": have}
	if c = take(all); c.out.Refused || servicesOf(c)[0].Action != api.ActionNone || len(c.setServices) > 0 {
		t.Errorf("again: %+v", c.out)
	}
	have.Recovery = service.Relocate
	if c = take(all); !c.out.Refused || !strings.Contains(c.refusals()[0], "clusteradm service stop web") {
		t.Errorf("it runs, and is another one: %+v", c.out)
	}
	have.Owner = nil
	if c = take(all); c.out.Refused || servicesOf(c)[0].Action != api.ActionChange || c.setServices[0].Version != 7 {
		t.Errorf("it does not run, and is another one: %+v", c.out)
	}
}

// Importing a cluster's own export changes nothing, regardless of how its services were created.
func TestServicesAreExported(t *testing.T) {
	t.Parallel()
	domain := service.Domain{Nodes: map[string]int{"n2": 1, "gone": 2}}
	spec := service.Spec{Name: "db", Recovery: service.Restart, Domain: domain, Resources: []service.Resource{
		{Type: "ip", Name: "ip-1", Params: map[string]string{"address": "192.0.2.50/24"}},
		{Type: "mariadb", Name: "mariadb", Params: map[string]string{"datadir": "/srv/db/mysql"}},
		{Type: "volume", Name: "volume", Params: map[string]string{"volume": "db"}, Children: []service.Resource{
			{Type: "fs", Name: "fs", Params: map[string]string{"directory": "/srv/db"}}}},
	}}
	have := map[string]*service.Service{"db": {Owner: &service.Owner{Node: "n2"}, Spec: spec}}
	file, _, _ := strings.Cut(oneService, "<rm>")
	root, _, err := clusterconf.Parse("f", []byte(file+"</cluster>"), clusterconf.Options{})
	if err != nil {
		t.Fatal(err)
	}
	n2 := members.Record{Name: "n2", Status: members.Member}
	services := string(clusterconf.Write(rgmanager.Write([]service.Spec{normalized(&spec, []members.Record{n2})})))
	text := strings.Replace(string(root.Export()), "</cluster>", services, 1) + "</cluster>"
	text = strings.ReplaceAll(text, `<?xml version="1.0"?>`, "")
	c := compared(t, text, nil, nil, nil)
	c.out, c.setServices, c.have = api.ClusterConfImported{}, nil, have
	c.services()
	for _, n := range c.out.Notes {
		if strings.Contains(n.Text, "clusteradm service start") {
			t.Errorf("it runs: %+v", n)
		}
	}
	if ch := servicesOf(c); c.out.Refused || len(ch) != 1 || ch[0].Action != api.ActionNone {
		t.Errorf("%+v\n%s", c.out, text)
	}
}

// A mask keeps the cluster's secret. It never becomes the password of a service.
func TestMaskedSecretsAreImported(t *testing.T) {
	t.Parallel()
	file, _, _ := strings.Cut(oneService, "<rm>")
	file += `<rm><service name="db"><ocf name="b" type="ocf:a:b" license="***" user="new" secret-params="license"/></service></rm></cluster>`
	take := func(have map[string]*service.Service) *confImport {
		c := compared(t, file, nil, nil, nil)
		c.out, c.setServices, c.have = api.ClusterConfImported{}, nil, have
		c.services()
		return c
	}
	if c := take(nil); !c.out.Refused || !strings.Contains(c.refusals()[0], "config export --secrets") {
		t.Errorf("in another cluster: %+v", c.out)
	}
	c := take(map[string]*service.Service{"db": {Spec: service.Spec{Name: "db", Resources: []service.Resource{
		{Type: "ocf:a:b", Name: "b", Params: map[string]string{"license": "ABC", "user": "old"}, Secret: []string{"license"}}}}}})
	if len(c.setServices) != 1 {
		t.Fatalf("in the same cluster: %+v", c.out)
	}
	if r := c.setServices[0].Spec.Resources[0]; r.Params["license"] != "ABC" || r.Params["user"] != "new" || len(r.Secret) != 1 {
		t.Errorf("in the same cluster: %+v", r)
	}
}
