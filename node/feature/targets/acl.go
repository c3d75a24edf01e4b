package targets

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/admission"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// parseACLChange returns the target and the edit of a request.
func (ex *exports) parseACLChange(q *api.ACLChange) (iqn string, e admission.Edit, err error) {
	if q.Add.Closed {
		return "", e, api.Errorf(api.CodeUsage, "", "change an ACL: a request cannot set the field closed")
	}
	if iqn, err = ex.catalog.TargetIQN(q.Target); err != nil {
		return "", e, err
	}
	canonical := func(a api.ACL) (storage.ACL, error) {
		return storage.CanonicalACL(storage.ACL{Initiators: a.Initiators, CIDRs: a.Addresses, Accounts: a.Accounts})
	}
	if e.Add, err = canonical(q.Add); err == nil {
		e.Remove, err = canonical(q.Remove)
	}
	if err != nil {
		return "", e, api.Errorf(api.CodeUsage, "", "%v", err)
	}
	if q.Open != nil {
		e.Add.Open, e.Remove.Open = *q.Open, !*q.Open
	}
	e.Widen = q.Widen
	return iqn, e, nil
}

// placeACLChange refuses a removal that needs a closed ACL before the cluster format has them. Every node
// checks that, because a leader of the previous release would admit further initiators instead.
func (ex *exports) placeACLChange(_ context.Context, _ api.Principal, q api.ACLChange) (httpapi.Placement, error) {
	if ex.Format() >= clusterformat.ClosedACLs {
		return httpapi.AsChange, nil
	}
	if iqn, e, err := ex.parseACLChange(&q); err == nil { // the leader reports an error
		if t := ex.Storage().Targets[iqn]; t != nil && e.Missing(t.ACL) == "" && e.Apply(admission.Of(t)).ACL.Closed {
			return httpapi.AsChange, cannotClose(iqn, "clusteradm upgrade run", "the cluster does not use format 5 yet")
		}
	}
	return httpapi.AsChange, nil
}

// checkClosing calls refuseClosing with the current reports of all nodes. It waits for them, because a new
// leader knows no workers at first.
func (l *Logins) checkClosing(ctx context.Context, iqn string) error {
	p, err := l.ViewWithSessions(ctx, "close the ACL of target "+iqn)
	if err != nil { // every node has had time to report, and a worker that is down admits no host
		if p = l.View(ctx); p.Stale || ctx.Err() != nil {
			return err
		}
	}
	return refuseClosing(&p.LeaseInput, l.Format(), iqn)
}

// ReplaceACL replaces the whole ACL of a target, unless that would close a session. next is the advice of
// that refusal. It works only on the leader.
func (l *Logins) ReplaceACL(ctx context.Context, iqn string, acl storage.ACL, next string) error {
	res, _, err := l.commit(ctx, func(s *storage.State) (fsm.Command, []loginChange, error) {
		command, t := storage.ACLSet{Target: iqn, ACL: acl}, s.Targets[iqn]
		if t == nil { // the state machine refuses that
			return command, nil, nil
		}
		if acl.Closed && !t.ACL.Closed {
			if err := l.checkClosing(ctx, iqn); err != nil {
				return nil, nil, err
			}
		}
		c := loginChange{iqn: iqn, reduced: admission.Of(t), after: admission.Rule{ACL: acl, Accounts: t.Auth.Incoming}}
		if c.after.Covers(c.reduced) {
			return command, nil, nil
		}
		hosts, err := l.lockedOut(ctx, &c)
		if len(hosts) > 0 {
			err = api.Errorf(api.CodeRefused, next, "replace the ACL of target %s: the sessions of %s would be closed, because afterward %v",
				iqn, strings.Join(hosts, ", "), c.after)
		}
		return command, nil, err
	})
	return cmp.Or(err, res.Err)
}

// refuseClosing returns an error if a node or a worker would ignore that the ACL of a target is closed.
func refuseClosing(p *status.LeaseInput, format uint32, iqn string) error {
	if format < clusterformat.ClosedACLs {
		return cannotClose(iqn, "clusteradm upgrade run", "the cluster does not use format 5 yet")
	}
	if old := status.OldStorageWorkers(p); len(old) > 0 {
		return cannotClose(iqn, "clusteradm upgrade restart-workers", "an old storage worker runs on "+strings.Join(old, ", "))
	}
	return nil
}

func cannotClose(iqn, command, why string) error {
	return api.Errorf(api.CodeRefused, command+", and repeat this command; or remove all entries of the ACL in one command",
		"change the ACL of target %s: removing its last name or its last address would admit further initiators, because %s", iqn, why)
}

func (ex *exports) aclChange(ctx context.Context, _ api.Principal, q api.ACLChange) (api.Target, error) {
	iqn, edit, err := ex.parseACLChange(&q)
	if err != nil {
		return api.Target{}, err
	}
	var after admission.Rule
	var cutOff []string
	_, warning, err := ex.logins.commit(ctx, func(s *storage.State) (fsm.Command, []loginChange, error) {
		t := s.Targets[iqn]
		if t == nil {
			return nil, nil, api.Errorf(api.CodeNotFound, "clusteradm target list", "target %q not found", iqn)
		}
		if entry := edit.Missing(t.ACL); entry != "" && !isDisk(t) {
			return nil, nil, &fsm.Error{Kind: fsm.KindNotFound, Op: "change access list", Object: iqn,
				Why: entry + " is not in the access list", Next: "run " + advice.Run("acl list %s", iqn)}
		}
		before := admission.Of(t)
		after = edit.Apply(before)
		command := storage.ACLSet{Target: iqn, ACL: after.ACL}
		if isDisk(t) || needsUnboundAccount(after) { // the state machine refuses both
			return command, nil, nil
		}
		if after.ACL.Closed && !before.ACL.Closed {
			if err := ex.logins.checkClosing(ctx, iqn); err != nil {
				return nil, nil, err
			}
			// The hosts are needed only for the warning, so an error must not prevent the removal.
			cutOff, _ = ex.logins.lockedOut(ctx, &loginChange{iqn: iqn, reduced: before, after: after})
		}
		instead := "add the names and addresses of those hosts in the same command"
		if len(edit.Add.Accounts) > 0 {
			instead = "let those hosts log in again with the account that they will need, or add their names first"
		}
		return command, []loginChange{{iqn: iqn, before: before, reduced: edit.Removal().Apply(before), after: after,
			widen: q.Widen, force: q.Force, instead: instead}}, nil
	})
	if err != nil {
		return api.Target{}, err
	}
	t, err := status.Target(ex.View(ctx), iqn)
	if len(cutOff) > 0 {
		warning = advice.JoinWarnings(warning, "target "+iqn+" has closed the sessions of "+strings.Join(cutOff, ", "))
	}
	t.Warning = advice.JoinWarnings(warning, closedWarning(iqn, after))
	return t, err
}

// needsUnboundAccount reports whether a name of the ACL requires an account that the target does not have.
func needsUnboundAccount(r admission.Rule) bool {
	for _, account := range r.ACL.Accounts {
		if !slices.Contains(r.Accounts, account) {
			return true
		}
	}
	return false
}

// closedWarning returns the ways out of a closed ACL, whose entries look as if they admitted hosts.
func closedWarning(iqn string, r admission.Rule) string {
	if !r.ACL.Closed || r.ACL.Open {
		return ""
	}
	kind := "a name"
	if len(r.ACL.Initiators) > 0 {
		kind = "an address"
	}
	return "target " + iqn + " refuses all logins until you add " + kind + " to its ACL; to admit every initiator " +
		"that matches the remaining entries, run " + advice.Run("acl remove %s --widen", iqn)
}
