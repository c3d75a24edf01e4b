package targets

import (
	"context"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/admission"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// parseACLChange returns the target and the edit of a request.
func (ex *exports) parseACLChange(q *api.ACLChange) (iqn string, e admission.Edit, err error) {
	if iqn, err = ex.admin.TargetIQN(q.Target); err != nil {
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

// refuseClosing returns an error if a node or a worker would ignore that the ACL of a target is closed.
func refuseClosing(p *status.View, format uint32, iqn string) error {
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
			if err := refuseClosing(new(ex.View(ctx)), ex.Format(), iqn); err != nil {
				return nil, nil, err
			}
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
	t.Warning = joinWarnings(warning, closedWarning(iqn, after))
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
