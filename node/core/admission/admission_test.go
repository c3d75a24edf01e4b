package admission

import (
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// acl parses words such as "open", "closed", "a", "a=ann" and "10.0.0.0/8".
func acl(text string) (a storage.ACL) {
	for word := range strings.FieldsSeq(text) {
		switch name, account, tied := strings.Cut(word, "="); {
		case word == "open":
			a.Open = true
		case word == "closed":
			a.Closed = true
		case strings.Contains(word, "/"):
			a.CIDRs = append(a.CIDRs, word)
		case tied:
			a.Initiators, a.Accounts = append(a.Initiators, name), map[string]string{name: account}
		default:
			a.Initiators = append(a.Initiators, name)
		}
	}
	return a
}

// allRules returns every valid combination of a few names, networks and accounts.
func allRules() (out []Rule) {
	for _, flags := range []string{"", "open", "closed", "open closed"} {
		for _, names := range []string{"", "a", "a b", "a=ann", "a=ann b"} {
			for _, networks := range []string{"", "10.0.0.0/8", "10.1.0.0/16", "10.1.0.0/16 192.0.2.0/24", "0.0.0.0/0 ::/0"} {
				for _, accounts := range [][]string{nil, {"ann"}, {"bob", "ann"}} {
					r := Rule{acl(flags + " " + names + " " + networks), accounts}
					if r.ACL.Validate() == nil && (len(r.ACL.Accounts) == 0 || len(accounts) > 0) {
						out = append(out, r)
					}
				}
			}
		}
	}
	return out
}

// admitted returns one bit for each kind of login that the rules of allRules can tell apart.
func admitted(r Rule) (bits uint64) {
	for _, name := range []string{"a", "b", "other"} {
		for _, from := range []string{"10.1.0.1", "10.2.0.1", "192.0.2.1", "2001:db8::1"} {
			for _, account := range []string{"", "ann", "bob"} {
				bits <<= 1
				if r.Admits(name, netip.MustParseAddr(from), account) {
					bits |= 1
				}
			}
		}
	}
	return bits
}

func TestCoversAgreesWithTheLogins(t *testing.T) {
	t.Parallel()
	rules := allRules()
	var logins []uint64
	for _, r := range rules {
		logins = append(logins, admitted(r))
	}
	for i, outer := range rules {
		for j, inner := range rules {
			if want := logins[j]&^logins[i] == 0; outer.Covers(inner) != want {
				t.Fatalf("%#v covers %#v: want %v", outer, inner, want)
			}
		}
	}
}

func TestEdit(t *testing.T) {
	t.Parallel()
	const lan = " 10.0.0.0/8"
	for _, c := range []struct {
		before, remove, add string
		widen               bool
		want                string
	}{
		{"a" + lan, "a", "", false, "closed" + lan},
		{"a" + lan, lan, "", false, "closed a"},
		{"a" + lan, "a", "", true, lan},
		{"a" + lan, "a", "b", false, "b" + lan},
		{"a b" + lan, "a", "", false, "b" + lan},
		{"open a" + lan, "a", "", false, "open closed" + lan},
		{"a", "a", lan, false, lan},
		{"closed" + lan, "", "b", false, "b" + lan},
		{"closed" + lan, "", "192.0.2.0/24", false, "closed" + lan + " 192.0.2.0/24"},
		{"closed" + lan, lan, "192.0.2.0/24", false, "closed 192.0.2.0/24"},
		{"closed" + lan, lan, "", false, ""},
		{"closed" + lan, "", "", true, lan},
		{"closed a b", "a", "", true, "closed b"},
	} {
		got := Edit{Add: acl(c.add), Remove: acl(c.remove), Widen: c.widen}.Apply(Rule{ACL: acl(c.before)}).ACL
		if want := acl(c.want); got.Validate() != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}

func TestSentence(t *testing.T) {
	t.Parallel()
	both := []string{"ann", "bob"}
	for want, r := range map[string]Rule{
		"no initiator may log in, because the ACL is empty":                          {},
		"no initiator may log in, because the last name was removed from the ACL":    {ACL: acl("closed 10.0.0.0/8")},
		"no initiator may log in, because the last address was removed from the ACL": {ACL: acl("closed a")},
		"any initiator may log in from any address, without CHAP":                    {ACL: acl("open a")},
		"any initiator may log in from 10.0.0.0/8, with the CHAP account ann or bob": {acl("10.0.0.0/8"), both},
		"only a may log in from any address, with the CHAP account ann":              {acl("a=ann"), both},
		"only a, b or one of 2 others may log in from any address, without CHAP":     {ACL: acl("a b c d")},
	} {
		if got := r.String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
