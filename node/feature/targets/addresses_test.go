package targets

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestParseAddress(t *testing.T) {
	t.Parallel()
	for text, valid := range map[string]bool{
		"192.0.2.50/24": true, "192.0.2.50": true, "2001:DB8::50/64": true, "192.0.2.0/31": true,
		"": false, "vms": false, "192.0.2.50:3260": false, "192.0.2.50/33": false, "192.0.2.0/24": false,
		"192.0.2.255/24": false, "127.0.0.9/8": false, "0.0.0.0": false, "224.0.0.1": false, "fe80::1%eth0": false,
	} {
		c, err := parseAddress("iqn", text)
		if (err == nil) != valid {
			t.Errorf("%q: %+v, %v", text, c, err)
		}
	}
}

func TestGroupConflict(t *testing.T) {
	t.Parallel()
	volume := func(name, pin string, nodes ...string) *storage.Volume {
		return &storage.Volume{Name: name, Stay: pin != "", Config: replica.Config{Primary: nodes[0], Preferred: pin, ISR: nodes}}
	}
	for _, c := range []struct {
		a, b *storage.Volume
		want string
	}{
		{volume("a", "n1", "n1", "n2"), volume("b", "", "n3", "n1"), ""},
		{volume("a", "", "n1", "n2"), volume("b", "", "n3"), "a is on n1,n2; b is on n3"},
		{volume("a", "n1", "n1", "n2"), volume("b", "n2", "n2", "n1"), "a stays on n1; b stays on n2"},
	} {
		s := &storage.State{Volumes: map[string]*storage.Volume{"a": c.a, "b": c.b}}
		got := groupConflict(s, &storage.Group{Volumes: []string{"a", "b"}}, []string{"n1", "n2", "n3"})
		if !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

func TestProbesOfSomeNodes(t *testing.T) {
	t.Parallel()
	warning, err := judgeProbes("192.0.2.50", map[string]addressProbe{"n1": {}, "n2": {Obstacle: "no network"}})
	if err != nil || !strings.Contains(warning, "n2: no network") {
		t.Errorf("warning %q, error %v", warning, err)
	}
}
