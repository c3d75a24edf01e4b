package images

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestSignatureBindsAnExportToItsCaller(t *testing.T) {
	t.Parallel()
	keys, id := [][]byte{[]byte("new"), []byte("old")}, exportID{volume: "v", snapshot: 1, nonce: 2}
	ann, bob := api.Principal{Kind: api.KindUser, Name: "ann"}, api.Principal{Kind: api.KindUser, Name: "bob"}
	root := api.Principal{Kind: api.KindRoot, Name: "n1"}
	signature := sign(keys[1], id, ann)
	for name, c := range map[string]struct{ got, want bool }{
		"its caller":              {verify(keys, id, signature, ann), true},
		"a relaying node":         {verify(keys, id, signature, root), true},
		"another user":            {verify(keys, id, signature, bob), false},
		"a user with root's ID":   {verify(keys, id, sign(keys[0], id, root), ann), false},
		"another snapshot":        {verify(keys, exportID{volume: "v", snapshot: 3, nonce: 2}, signature, root), false},
		"another base":            {verify(keys, exportID{volume: "v", snapshot: 1, since: 3, nonce: 2}, signature, ann), false},
		"a key that was replaced": {verify(keys[:1], id, signature, ann), false},
		"no signature":            {verify(keys, id, "", root), false},
	} {
		if c.got != c.want {
			t.Errorf("%s: got %v", name, c.got)
		}
	}
}

func TestAdmissionsForgetOnlyUnusedExports(t *testing.T) {
	t.Parallel()
	var a admissions
	who, used, unused := api.Principal{Kind: api.KindUser, Name: "ann"}, exportID{volume: "used"}, exportID{volume: "unused"}
	a.add(unused, who)
	for i := range uint64(6 * maxExports) {
		if i%maxExports == 0 {
			a.add(used, who)
		}
		a.add(exportID{nonce: i}, who)
	}
	if !a.has(used, who) || a.has(unused, who) || a.has(used, api.Principal{Kind: api.KindUser, Name: "bob"}) {
		t.Errorf("used: %v, unused: %v", a.has(used, who), a.has(unused, who))
	}
}
