package verbs

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// TestACLListOfAShortName checks that "acl list" accepts the same short target names as "acl add".
func TestACLListOfAShortName(t *testing.T) {
	t.Parallel()
	disks := api.Target{IQN: "iqn.2026-11.example:disks", ACL: api.ACL{Initiators: []string{"iqn.2026-11.test:a"}}}
	other := api.Target{IQN: "iqn.2026-11.example:other", ACL: api.ACL{Open: true}}
	f := newFake(t, map[string]any{
		"GET /v1/targets":       api.List[api.Target]{Items: []api.Target{disks, other}},
		"GET /v1/targets/disks": disks,
		"GET /v1/targets/none":  api.Errorf(api.CodeNotFound, "clusteradm target list", `target "none" not found`),
	})

	got := f.run(t, "", "acl", "list", "disks")
	if got.code != 0 || !strings.Contains(got.out, "iqn.2026-11.test:a") || strings.Contains(got.out, other.IQN) {
		t.Errorf("disks: %+v", got)
	}
	if got := f.run(t, "", "acl", "list", "none"); got.code != 3 || !strings.Contains(got.err, `target "none" not found`) {
		t.Errorf("none: %+v", got)
	}
}

// TestTargetThatIsOffline checks that "target show" reports an offline target, because hosts see
// only that their logins are refused.
func TestTargetThatIsOffline(t *testing.T) {
	t.Parallel()
	f := newFake(t, map[string]any{"GET /v1/targets/disks": api.Target{IQN: "iqn.2026-11.example:disks", Offline: true}})
	if got := f.run(t, "", "target", "show", "disks"); !strings.Contains(got.out, "offline: refuses logins") {
		t.Errorf("%+v", got)
	}
}

// Addresses are accepted in the forms that URLs and tgt's configuration files use.
func TestParseACL(t *testing.T) {
	t.Parallel()
	l, err := parseACL("acl add", []string{"[2001:db8::7]", "[2001:db8::]/64", "192.0.2.7", "192.0.2.7/24", "IQN.2001-04.x:A"})
	if want := "[2001:db8::7/128 2001:db8::/64 192.0.2.7/32 192.0.2.0/24] [iqn.2001-04.x:a]"; err != nil ||
		fmt.Sprint(l.Addresses, l.Initiators) != want {
		t.Errorf("%v %v, %v, want %s", l.Addresses, l.Initiators, err, want)
	}
}
