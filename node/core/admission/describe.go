package admission

import (
	"fmt"
	"slices"
	"strings"
)

// String returns one sentence that says who may log in. It is in lowercase and has no period.
func (r Rule) String() string {
	switch {
	case !r.AdmitsNone():
	case !r.ACL.Closed:
		return "no initiator may log in, because the ACL is empty"
	case len(r.ACL.Initiators) == 0:
		return "no initiator may log in, because the last name was removed from the ACL"
	default:
		return "no initiator may log in, because the last address was removed from the ACL"
	}
	who, from := "any initiator", "any address"
	if names := r.names(); len(names) > 0 {
		who = "only " + either(names)
	}
	if networks := r.networks(); len(networks) > 0 {
		from = either(networks)
	}
	return who + " may log in from " + from + ", " + r.authentication()
}

func (r Rule) authentication() string {
	names := r.names()
	isFree := func(name string) bool { return r.ACL.Accounts[name] == "" }
	switch {
	case len(r.Accounts) == 0:
		return "without CHAP"
	case len(names) == 1:
		return "with the CHAP account " + either(r.accountsOf(names[0]))
	case len(r.ACL.Accounts) == 0 || len(r.Accounts) == 1:
		return "with the CHAP account " + either(r.Accounts)
	case len(names) > 0 && !slices.ContainsFunc(names, isFree):
		return "with the CHAP account that the ACL requires for its name"
	}
	return "with the CHAP account " + either(r.Accounts) + ", unless the ACL requires one of them for its name"
}

// maxListed limits the items of a list in a sentence.
const maxListed = 3

// either joins alternatives.
func either(items []string) string {
	last := len(items) - 1
	switch {
	case last == 0:
		return items[0]
	case len(items) > maxListed:
		return fmt.Sprintf("%s or one of %d others", strings.Join(items[:maxListed-1], ", "), len(items)-maxListed+1)
	}
	return strings.Join(items[:last], ", ") + " or " + items[last]
}
