// Package admission describes and compares who may log in to an iSCSI target. The package is pure.
//
// An ACL checks only the kinds of entries that it has, and a target requires CHAP only while it has an
// account. So the first entry of a kind locks initiators out, and the removal of the last one admits
// them. A comparison of the rules before and after a change finds both.
package admission

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Rule decides who may log in to a target. Its slices and maps are never modified.
type Rule struct {
	ACL storage.ACL
	// Accounts lists the target's incoming CHAP accounts.
	Accounts []string
}

// Of returns the rule of a target.
func Of(t *storage.Target) Rule { return Rule{ACL: t.ACL, Accounts: t.Auth.Incoming} }

// Admits reports whether an initiator may have a session from an address. The account is empty for a
// session without CHAP.
func (r Rule) Admits(initiator string, from netip.Addr, account string) bool {
	accounts := r.accountsOf(strings.ToLower(initiator))
	return r.ACL.Allows(initiator, from) && (len(accounts) == 0 || slices.Contains(accounts, account))
}

// accountsOf returns the accounts of which an initiator needs one. It returns nothing without CHAP.
func (r Rule) accountsOf(initiator string) []string {
	if account := r.ACL.Accounts[initiator]; account != "" {
		return []string{account}
	}
	return r.Accounts
}

// AdmitsNone reports whether the rule refuses every login.
func (r Rule) AdmitsNone() bool {
	return !r.ACL.Open && (r.ACL.Closed || len(r.ACL.Initiators)+len(r.ACL.CIDRs) == 0)
}

// names returns the names of which an initiator needs one, or nothing if its name does not matter.
func (r Rule) names() []string {
	if r.ACL.Open {
		return nil
	}
	return r.ACL.Initiators
}

// networks returns the networks of which an initiator needs one, or nothing if its address does not matter.
func (r Rule) networks() []string {
	if r.ACL.Open || slices.Contains(r.ACL.CIDRs, "0.0.0.0/0") && slices.Contains(r.ACL.CIDRs, "::/0") {
		return nil
	}
	return r.ACL.CIDRs
}

// Covers reports whether r admits every login that other admits. A network counts as covered only if
// a single network of r contains it.
func (r Rule) Covers(other Rule) bool {
	if other.AdmitsNone() || r.AdmitsNone() {
		return other.AdmitsNone()
	}
	equal := func(a, b string) bool { return a == b }
	if !covers(r.names(), other.names(), equal) || !covers(r.networks(), other.networks(), containsNetwork) {
		return false
	}
	names := other.names()
	if len(names) == 0 { // "" stands for all names that are not tied to an account
		names = slices.Concat([]string{""}, slices.Collect(maps.Keys(r.ACL.Accounts)),
			slices.Collect(maps.Keys(other.ACL.Accounts)))
	}
	return !slices.ContainsFunc(names, func(name string) bool {
		return !covers(r.accountsOf(name), other.accountsOf(name), equal)
	})
}

// covers reports whether the list outer permits everything that inner permits. An empty list permits
// everything.
func covers(outer, inner []string, contains func(outer, inner string) bool) bool {
	if len(outer) == 0 || len(inner) == 0 {
		return len(outer) == 0
	}
	return !slices.ContainsFunc(inner, func(i string) bool {
		_, same := slices.BinarySearch(outer, i) // a shortcut for the sorted lists of an ACL, which may be long
		return !same && !slices.ContainsFunc(outer, func(o string) bool { return contains(o, i) })
	})
}

func containsNetwork(outer, inner string) bool {
	o, _ := netip.ParsePrefix(outer) // an invalid prefix contains no address
	i, _ := netip.ParsePrefix(inner)
	return o.Bits() <= i.Bits() && o.Contains(i.Addr())
}
