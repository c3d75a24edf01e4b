package targets

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/admission"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Logins commits every request that changes who may log in to a target. It compares the rules before
// and after the change, so that a change never does the opposite of its purpose (SAFETY §4.26 and §4.27).
type Logins struct {
	feature.Deps
	Sessions *Sessions

	mu sync.Mutex // held from reading the rules until their change is committed
}

// loginChange is the effect of a command on one target.
type loginChange struct {
	iqn           string
	before, after admission.Rule
	// reduced is the rule after the removals of the command, and before its additions.
	reduced admission.Rule
	// widen lets the removals admit further initiators, and force lets the additions close sessions.
	widen, force bool
	// instead says how to make the additions without closing a session.
	instead string
}

// loginPlan returns a command and its effects on the state s.
type loginPlan func(s *storage.State) (fsm.Command, []loginChange, error)

// commit checks and commits the command of plan, and waits until the workers enforce it. It returns a
// warning about side effects, or "". It works only on the leader.
func (l *Logins) commit(ctx context.Context, plan loginPlan) (res fsm.Result, warning string, err error) {
	res, warnings, err := l.checkAndApply(ctx, plan)
	if err != nil {
		return res, "", err
	}
	return res, advice.JoinWarnings(append(warnings, l.Settle(ctx, res.Index))...), nil
}

func (l *Logins) checkAndApply(ctx context.Context, plan loginPlan) (res fsm.Result, warnings []string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.Current(ctx); err != nil {
		return res, nil, err
	}
	command, changes, err := plan(l.Storage())
	if err != nil {
		return res, nil, err
	}
	for _, c := range changes {
		widened, err := c.checkRemovals()
		if err != nil {
			return res, nil, err
		}
		closed, err := l.checkAdditions(ctx, &c)
		if err != nil {
			return res, nil, err
		}
		warnings = append(warnings, widened, closed)
	}
	res, err = l.Apply(ctx, command)
	return res, warnings, err
}

// checkRemovals returns a warning or an error if the removals admit an initiator that was refused before.
func (c *loginChange) checkRemovals() (warning string, err error) {
	switch {
	case c.before.Covers(c.reduced) || c.before.Covers(c.after):
		return "", nil
	case c.widen:
		return fmt.Sprintf("target %s admits more initiators than before: %v", c.iqn, c.after), nil
	}
	// Any other removal closes the ACL instead.
	return "", api.Errorf(api.CodeRefused, advice.Run("acl open %s --off", c.iqn)+", and repeat this command; or add --widen",
		"change the ACL of target %s: the target is open, so a removed name could log in with any of its accounts", c.iqn)
}

// checkAdditions returns a warning or an error if the additions lock out an initiator that is admitted now.
func (l *Logins) checkAdditions(ctx context.Context, c *loginChange) (warning string, err error) {
	if c.after.Covers(c.reduced) {
		return "", nil
	}
	hosts, err := l.lockedOut(ctx, c)
	switch {
	case err != nil && !c.force:
		return "", err
	case len(hosts) > 0 && !c.force:
		return "", api.Errorf(api.CodeRefused, c.instead+"; or add --force and let their I/O fail",
			"change who may log in to target %s: the sessions of %s would be closed, because afterward %v",
			c.iqn, strings.Join(hosts, ", "), c.after)
	case len(hosts) > 0:
		return fmt.Sprintf("target %s has closed the sessions of %s, because now %v", c.iqn, strings.Join(hosts, ", "), c.after), nil
	case (admission.Rule{ACL: c.after.ACL}).Covers(admission.Rule{ACL: c.reduced.ACL}):
		return "", nil // requiring CHAP is the purpose of binding an account
	}
	return fmt.Sprintf("target %s admits fewer initiators than before: %v", c.iqn, c.after), nil
}

// lockedOut returns the hosts whose sessions the additions would close, as "NAME at ADDRESS".
func (l *Logins) lockedOut(ctx context.Context, c *loginChange) (hosts []string, err error) {
	// Only the nodes themselves know the accounts of their sessions, and the most recent logins.
	asked, p := l.Sessions.all(ctx, ""), l.View(ctx)
	// A node that has just failed is evicted during the wait below, but its hosts will log in elsewhere.
	reported := p.LiveSessions()
	if slices.ContainsFunc(asked, func(n api.NodeStats) bool { return n.Error != "" }) {
		if p, err = l.ViewWithSessions(ctx, "change who may log in to target "+c.iqn); err != nil {
			return nil, err
		}
		reported = append(reported, p.LiveSessions()...)
	}
	nodes := p.Members.List()
	for _, s := range status.Sessions(reported, asked) {
		if s.Target != c.iqn {
			continue
		}
		ip := localnode.WithoutPort(s.Address)
		from, _ := netip.ParseAddr(ip) // an invalid address matches no network
		stays := c.after.Admits(s.Initiator, from, s.User)
		if slices.ContainsFunc(nodes, func(r members.Record) bool { return r.Secret != nil && r.InitiatorName == s.User && s.User != "" }) {
			stays = c.after.ACL.Allows(s.Initiator, from) // a node's own secret replaces the target's accounts
		}
		if !stays && c.reduced.ACL.Allows(s.Initiator, from) {
			hosts = append(hosts, s.Initiator+" at "+ip)
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts), nil
}

// isDisk reports whether a target belongs to a disk. The state machine refuses every change of such a
// target's rule, and that refusal is more useful than one of Logins.
func isDisk(t *storage.Target) bool { return t.Disk != "" }
