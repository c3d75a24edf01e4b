package admission

import (
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Edit is a change of an ACL. Both lists are canonical, and Open counts as an entry.
type Edit struct {
	Add, Remove storage.ACL
	// Widen stops checking names or addresses when the last one is removed, instead of closing the ACL.
	// If Remove is empty, it opens an ACL that an earlier removal has closed.
	Widen bool
}

// Missing returns an entry to remove that the ACL does not have, or "".
func (e Edit) Missing(a storage.ACL) string {
	missing := slices.Concat(without(e.Remove.Initiators, a.Initiators), without(e.Remove.CIDRs, a.CIDRs))
	if len(missing) == 0 {
		return ""
	}
	return missing[0]
}

// Removal returns the edit without its additions.
func (e Edit) Removal() Edit { return Edit{Remove: e.Remove, Widen: e.Widen} }

// Apply returns the rule after the edit. An ACL that has checked both names and addresses is closed
// while it has entries of only one kind (SAFETY §4.26).
func (e Edit) Apply(r Rule) Rule {
	old := r.ACL
	a := storage.ACL{Open: old.Open && !e.Remove.Open || e.Add.Open,
		Initiators: union(without(old.Initiators, e.Remove.Initiators), e.Add.Initiators),
		CIDRs:      union(without(old.CIDRs, e.Remove.CIDRs), e.Add.CIDRs)}

	accounts := map[string]string{}
	maps.Copy(accounts, old.Accounts)
	for _, name := range e.Remove.Initiators {
		delete(accounts, name)
	}
	maps.Copy(accounts, e.Add.Accounts)
	if len(accounts) > 0 {
		a.Accounts = accounts
	}

	switch {
	case (len(a.Initiators) == 0) == (len(a.CIDRs) == 0):
	case old.Closed:
		a.Closed = !e.Widen || len(e.Remove.Initiators)+len(e.Remove.CIDRs) > 0
	default:
		a.Closed = !e.Widen && len(old.Initiators) > 0 && len(old.CIDRs) > 0
	}
	r.ACL = a
	return r
}

// WithAccount returns the rule after an incoming account was bound.
func (r Rule) WithAccount(name string) Rule {
	r.Accounts = append(without(r.Accounts, []string{name}), name)
	return r
}

// WithoutAccount returns the rule after an incoming account was unbound.
func (r Rule) WithoutAccount(name string) Rule {
	r.Accounts = without(r.Accounts, []string{name})
	return r
}

// without returns a copy of list that lacks the items of the sorted list removed.
func without(list, removed []string) (out []string) {
	for _, item := range list {
		if _, found := slices.BinarySearch(removed, item); !found {
			out = append(out, item)
		}
	}
	return out
}

func union(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}
