package verbs

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestSessionRefusedSuggestsTheAdmission(t *testing.T) {
	t.Parallel()
	const add = "clusteradm acl add iqn.t "
	host := api.RefusedLogin{Initiator: "iqn.a", Address: "192.0.2.7"}
	for name, c := range map[string]struct {
		refused api.RefusedLogin
		acl     api.ACL
		want    string
	}{
		"empty ACL":       {host, api.ACL{}, add + "iqn.a"},
		"mistyped name":   {host, api.ACL{Initiators: []string{"iqn.b"}}, add + "iqn.a"},
		"only addresses":  {host, api.ACL{Addresses: []string{"10.0.0.0/8"}}, add + "192.0.2.7"},
		"both missing":    {host, api.ACL{Initiators: []string{"iqn.b"}, Addresses: []string{"10.0.0.0/8"}}, add + "iqn.a 192.0.2.7"},
		"no name left":    {host, api.ACL{Addresses: []string{"192.0.2.0/24"}, Closed: true}, add + "iqn.a"},
		"no address left": {host, api.ACL{Initiators: []string{"iqn.a"}, Closed: true}, add + "192.0.2.7"},
		"allowed":         {host, api.ACL{Initiators: []string{"iqn.a"}, Addresses: []string{"192.0.2.0/24"}}, ""},
		"open":            {host, api.ACL{Open: true}, ""},
		"another target":  {api.RefusedLogin{Initiator: "iqn.a", Target: "iqn.other"}, api.ACL{}, ""},
		"wrong secret":    {api.RefusedLogin{Initiator: "iqn.a", AuthFailed: true}, api.ACL{}, ""},
		"network's name":  {api.RefusedLogin{Initiator: "0.0.0.0/0"}, api.ACL{}, ""},
		"shell syntax":    {api.RefusedLogin{Initiator: "iqn.a;b"}, api.ACL{}, add + "'iqn.a;b'"},
	} {
		answers := sample()
		answers["GET "+api.PathRefusedLogins] = api.List[api.RefusedLogin]{Items: []api.RefusedLogin{c.refused, c.refused}}
		answers["GET "+api.PathTargets] = api.List[api.Target]{Items: []api.Target{{IQN: "iqn.t", ACL: c.acl}, {IQN: "iqn.disk"}}}
		answers["GET "+api.PathDisks] = api.List[api.Disk]{Items: []api.Disk{{Target: "iqn.disk"}}}
		got := newFake(t, answers).run(t, "", "session", "refused")
		if _, commands, _ := strings.Cut(got.err, "\n"); got.code != 0 || strings.TrimSpace(commands) != c.want {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
