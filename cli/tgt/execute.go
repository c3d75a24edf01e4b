package tgt

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

// execute prints and runs the steps of a plan. c is the configuration that the plan was built from,
// or nil.
//
// If a step fails, its target is rolled back if this run created it. Otherwise the next run would
// treat the partially configured target as complete.
func (a *admin) execute(p *plan, c *conf) error {
	if err := a.setSecrets(p, c); err != nil {
		return err
	}
	if !a.pretend && c != nil {
		defer a.warnAboutAccess(p, c) // a failed run may have changed other targets
	}
	made := map[string]bool{}
	var rules []step
	for _, s := range p.steps {
		switch {
		case a.pretend || a.verbose:
			fmt.Fprintln(a.Out, printable.Text(s.show))
		case s.warn:
			fmt.Fprintln(a.Err, printable.Text(s.show))
		}
		if s.rule {
			rules = append(rules, s)
		} else if err := a.runStep(&s, made); err != nil {
			return err
		}
		if s.endsRules && len(rules) > 0 {
			if !a.ignore { // otherwise one invalid rule would discard the others
				rules = []step{*combine(rules)}
			}
			for i := range rules {
				if err := a.runStep(&rules[i], made); err != nil {
					return err
				}
			}
			rules = nil
		}
	}
	if a.pretend || c == nil {
		return nil
	}
	a.recordApplied(p, c)
	return a.deleteUnusedVolumes(p.kept)
}

// runStep runs the command of a step, if it has one. made records the targets that this run has created.
func (a *admin) runStep(s *step, made map[string]bool) error {
	if s.args == nil || a.pretend {
		return nil
	}
	code := Tgtadm(a.ctx, s.args, IO{Out: io.Discard, Err: a.Err, Socket: a.Socket, zero: a.zero, share: s.share,
		keep: s.keep, reset: s.reset, alias: s.alias, creating: s.made != "", rules: s.rules})
	if code != 0 && !a.ignore {
		a.printf("Command:\n\t%s\nexited with code: %d.\n", s.show, code)
		if made[s.made] {
			a.rollBack(s.made)
		}
		return exit(code)
	}
	made[s.made] = s.made != "" && (made[s.made] || code == 0)
	return nil
}

// combine returns one step that applies the access rules of several steps.
func combine(rules []step) *step {
	all := rules[0]
	for _, s := range rules[1:] {
		all.show += "; " + s.show
		all.rules = append(all.rules, s.args)
	}
	return &all
}

// setSecrets sets the secrets of existing accounts from the file. It runs before all other steps
// because it can fail: the secret of an account that is also used outside this file cannot be
// replaced.
func (a *admin) setSecrets(p *plan, c *conf) error {
	if a.pretend || c == nil {
		return nil
	}
	places := []string{discovery}
	for _, t := range c.targets {
		places = append(places, t.iqn)
	}
	for _, u := range p.users {
		q := api.AccountCreate{Name: u[0], Secret: u[1], RequestID: uuid.NewString(), Replace: (*api.Places)(&places)}
		_, err := api.Call(a.ctx, a.cl, api.RouteCreateAccount, q)
		if err == nil {
			continue
		}
		// An older leader rejects the JSON field "replace" as unknown and has no code for that.
		if e := api.AsError(err); e.Code == api.CodeUsage && strings.Contains(e.Message, "replace") {
			a.warn("the secret of account %s is not changed: the leader runs an older release that cannot change secrets", u[0])
			continue
		}
		if !a.ignore {
			return refusal(err, nil)
		}
	}
	return nil
}

// otherSecrets lists the accounts of a target whose secret differs from the one in the file.
func (a *admin) otherSecrets(t *confTarget, there *targetSettings) []string {
	var out []string
	ask := func(u [2]string) {
		// The request permits a replacement nowhere, so it only reveals whether the secret differs.
		q := api.AccountCreate{Name: u[0], Secret: u[1], RequestID: uuid.NewString(), Replace: &api.Places{"none"}}
		_, err := api.Call(a.ctx, a.cl, api.RouteCreateAccount, q)
		if err != nil && api.AsError(err).Code == api.CodeConflict {
			out = append(out, "the secret of "+u[0])
		}
	}
	for _, u := range t.incoming {
		if _, bound := there.Incoming[u[0]]; bound {
			ask(u)
		}
	}
	if u := t.outgoing; u != nil {
		if _, bound := there.Outgoing[u[0]]; bound {
			ask(*u)
		}
	}
	return out
}

// recordApplied records the file's current settings for the targets to which they were applied.
func (a *admin) recordApplied(p *plan, c *conf) {
	for _, t := range c.targets {
		if !p.left[key(t.iqn)] {
			a.applied.Targets[key(t.iqn)] = a.applied.of(t)
		}
	}
	if c.outgoing != nil || len(c.incoming) > 0 {
		a.applied.Targets[discovery] = a.applied.of(&confTarget{incoming: c.incoming, outgoing: c.outgoing})
	}
	_ = a.applied.save() // a user without write access works without the record
}

// rollBack deletes a target that could not be completed, along with the volumes that were created
// for it.
func (a *admin) rollBack(iqn string) {
	s := *a.session
	s.st, s.keep = nil, true
	left := func(err error) {
		a.warn("target %s is only partially configured and could not be removed: %v", iqn, reason(err))
	}
	if _, err := s.status(); err != nil {
		left(err)
		return
	}
	i := slices.IndexFunc(s.st.Targets, func(t api.Target) bool { return strings.EqualFold(t.IQN, iqn) })
	if i < 0 {
		return
	}
	t := s.st.Targets[i]
	if err := s.targetDelete(&request{tid: t.TID, given: map[byte]bool{'F': true}}); err != nil {
		left(err)
		return
	}
	for _, l := range t.LUNs {
		if slices.Contains(a.volumes, l.Volume) {
			continue
		}
		if err := s.deleteVolumeOf(&l); err != nil {
			a.warn("could not delete volume %s: %v", l.Volume, reason(err))
		}
	}
	a.warn("target %s was removed again, because it could not be fully configured", iqn)
}

// deleteUnusedVolumes deletes the volumes that were kept for a recreated target but not reused.
func (a *admin) deleteUnusedVolumes(kept []string) error {
	if len(kept) == 0 {
		return nil
	}
	s := *a.session
	s.st = nil
	if _, err := s.status(); err != nil {
		return err
	}
	for _, name := range kept {
		if v := s.volume(name); v == nil || len(v.LUNs) > 0 {
			continue
		}
		if err := s.deleteVolumeOf(&api.LUN{Volume: name}); err != nil {
			return err
		}
	}
	return nil
}
