package tgt

import (
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// isClosed reports whether an ACL refuses every login although it has entries.
func isClosed(l *api.ACL) bool { return l.Closed && !l.Open }

// warnIfClosed warns about a closed ACL, because the original tools have no way to show that state.
func (s *session) warnIfClosed(t *api.Target) {
	if !isClosed(&t.ACL) {
		return
	}
	kind := "a name"
	if len(t.ACL.Initiators) > 0 {
		kind = "an address"
	}
	s.warn("target %s refuses all logins until you add %s to its ACL; to admit every initiator that matches the "+
		"remaining entries, run %s", t.IQN, kind, advice.Run("acl remove %s --widen", t.IQN))
}

// tieCommand returns the command that lets an initiator name use only one account.
func tieCommand(iqn, name, account string) string {
	return advice.Run("acl add %s %s --account %s", iqn, name, account)
}

// warnAboutAccess warns about the targets of the file that are closed after a run, and about the checks that
// a target has lost. The daemon cannot report the latter, because it sees a new target, or one change that
// also adds entries.
func (a *admin) warnAboutAccess(p *plan, c *conf) {
	var before []*api.Target
	editsRules := slices.ContainsFunc(p.steps, func(s step) bool { return s.rule && s.made == "" })
	for _, t := range c.targets {
		old := a.byName(t.iqn)
		if old != nil && (editsRules || isClosed(&old.ACL) || slices.ContainsFunc(p.steps, func(s step) bool { return s.made == t.iqn })) {
			before = append(before, old)
		}
	}
	if len(before) == 0 {
		return
	}
	after := admin{session: new(*a.session)}
	after.st = nil
	if _, err := after.status(); err != nil {
		a.warn("cannot check who may log in now: %v", reason(err))
		return
	}
	for _, old := range before {
		t := after.byName(old.IQN)
		if t == nil {
			continue
		}
		a.warnIfClosed(t)
		if slices.ContainsFunc(p.steps, func(s step) bool { return strings.EqualFold(s.made, t.IQN) }) {
			a.warnAboutLostChecks(old, t)
		} else if slices.ContainsFunc(rules(&t.ACL), func(r string) bool { return !slices.Contains(rules(&old.ACL), r) }) {
			edited := api.Target{ACL: old.ACL} // an edit keeps the ties, and the daemon warns about the accounts
			edited.ACL.Accounts = nil
			a.warnAboutLostChecks(&edited, t)
		}
	}
}

// checksOf reports whether an ACL restricts the names and the addresses of initiators. A closed ACL restricts both.
func checksOf(l *api.ACL) (names, addresses bool) {
	addrs, _ := split(l)
	return !l.Open && (l.Closed || len(l.Initiators) > 0),
		!l.Open && !slices.Contains(addrs, "ALL") && (l.Closed || len(addrs) > 0)
}

// warnAboutLostChecks warns if the target t omits a check of its earlier form old.
func (s *session) warnAboutLostChecks(old, t *api.Target) {
	if len(rules(&t.ACL)) == 0 {
		return // no initiator may log in
	}
	checkedNames, checkedAddresses := checksOf(&old.ACL)
	names, addresses := checksOf(&t.ACL)
	var lost []string
	if checkedNames && !names {
		lost = append(lost, "initiator names")
	}
	if checkedAddresses && !addresses {
		lost = append(lost, "initiator addresses")
	}
	if len(old.Incoming) > 0 && len(t.Incoming) == 0 {
		lost = append(lost, "CHAP accounts")
	}
	if len(lost) > 0 {
		now := ""
		if t.Access != "" && !t.Offline {
			now = ": " + t.Access
		}
		s.warn("target %s admits more initiators than before whenever it is online, because it no longer checks %s%s",
			t.IQN, strings.Join(lost, " or "), now)
	}
	for _, name := range slices.Sorted(maps.Keys(old.ACL.Accounts)) {
		account := old.ACL.Accounts[name]
		if len(t.Incoming) == 0 || names && !slices.Contains(t.ACL.Initiators, name) {
			continue
		}
		if !slices.Contains(t.Incoming, account) {
			account = "ACCOUNT"
		}
		s.warn("%s may now log in to target %s with any of the target's accounts; to require one account again, run %s",
			name, t.IQN, tieCommand(t.IQN, name, account))
	}
}
