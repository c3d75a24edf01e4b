package config

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/config/clusterconf"
)

// With clusterd --config cluster.conf, the node's name and lease come from that file.
func TestClusterConf(t *testing.T) {
	host, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	file := func(name, token string) []byte {
		return []byte(`<?xml version="1.0"?>
<cluster name="a" config_version="1">` + token + `<clusternodes><clusternode name="` + name + `" nodeid="1"/><clusternode name="other.example" nodeid="2"/></clusternodes></cluster>`)
	}
	for token, want := range map[string]time.Duration{"": 10 * time.Second, `<totem token="21000"/>`: 21 * time.Second,
		`<totem token="300"/>`: time.Second, `<totem token="90000"/>`: time.Minute} {
		c, err := Parse("f", file(host, token))
		if err != nil || c.Name != strings.ToLower(host) || c.Times().TTL != want || c.DataDir != Default().DataDir {
			t.Errorf("%q: %v, %+v", token, err, c)
		}
	}
	withAlt := strings.Replace(string(file(host, "")), `nodeid="1"/>`, `nodeid="1"><altname name="10.0.2.1"/></clusternode>`, 1)
	if c, err := Parse("f", []byte(withAlt)); err != nil || c.Listen.AdvertiseAlt != "10.0.2.1" {
		t.Errorf("altname: %v, %+v", err, c.Listen)
	}
	if _, err := Parse("f", file("else.example", "")); err == nil || !strings.Contains(err.Error(),
		"f:2: no <clusternode> matches this host, "+host+" (the file lists else.example, other.example)") {
		t.Error(err)
	}
	if _, err := Parse("f", file(host, "<cmann/>")); err == nil ||
		!strings.Contains(err.Error(), "f:2: <cluster> contains an unknown element <cmann>") {
		t.Error(err)
	}
}

func TestNodeOf(t *testing.T) {
	for _, c := range []struct{ nodes, host, want string }{
		{"n1 n2", "n1", "n1"}, {"n1 n2", "n2.example.com", "n2"}, {"N1.example.com n2.example.com", "n1", "n1.example.com"},
		{"n1.a n1.b", "n1.b", "n1.b"}, {"n1.a n1.b", "n1", ""}, {"n1.a", "n1.b", ""}, {"n10", "n1", ""},
	} {
		var x strings.Builder
		for _, n := range strings.Fields(c.nodes) {
			x.WriteString(`<clusternode name="` + n + `" nodeid="1"/>`)
		}
		cc, _, err := clusterconf.Parse("f",
			[]byte(`<cluster name="a" config_version="1"><clusternodes>`+x.String()+`</clusternodes></cluster>`),
			clusterconf.Options{})
		if err != nil {
			t.Fatal(err)
		}
		if got, err := nodeOf(cc, c.host); got != c.want || (err == nil) != (c.want != "") {
			t.Errorf("%s among %s: %q, %v", c.host, c.nodes, got, err)
		}
	}
}
