package tgt

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// edit plans the changes to an existing target that were made in the file since it was last read.
// The target's sessions stay up. A LUN that they may be using is removed only with --force.
func (a *admin) edit(p *plan, t *confTarget, have *api.Target, was targetSettings) {
	n, now, there := fmt.Sprint(have.TID), a.applied.of(t), a.currentSettings(have)
	for _, k := range keysOf(was.Params, now.Params) {
		before, after := or(was.Params[k], paramDefault(k)), or(now.Params[k], paramDefault(k))
		if before != after && there.Params[k] != after {
			p.param(n, k, after)
			p.last().reset = now.Params[k] == "" && k != "state"
		}
	}
	a.editLUNs(p, t, have, &was, &now, &there)

	// Bind accounts before changing the rules, and unbind them afterward, because a target without
	// accounts requires no authentication.
	for _, u := range t.incoming {
		if _, bound := there.Incoming[u[0]]; !bound && was.Incoming[u[0]] == "" {
			p.account(u, "--lld", "iscsi")
			p.bind(n, "bind", u[0])
		}
	}
	p.editRules(n, was.Rules, now.Rules, there.Rules)
	for _, u := range keysOf(was.Incoming, nil) {
		if _, bound := there.Incoming[u]; bound && now.Incoming[u] == "" {
			p.bind(n, "unbind", u)
		}
	}
	for _, u := range keysOf(was.Outgoing, nil) {
		if _, bound := there.Outgoing[u]; bound && now.Outgoing[u] == "" {
			p.bind(n, "unbind", u, "--outgoing")
		}
	}
	if u := t.outgoing; u != nil {
		if _, bound := there.Outgoing[u[0]]; !bound && was.Outgoing[u[0]] == "" {
			p.account(*u, "--lld", "iscsi")
			p.bind(n, "bind", u[0], "--outgoing")
		}
	}
}

// editRules plans one change with the access rules that were added to the file and removed from it.
func (p *plan) editRules(n string, was, now, there []string) {
	planned := len(p.steps)
	for _, r := range now {
		if !hasRule(was, r) && !hasRule(there, r) {
			p.rule(n, "bind", strings.Fields(r)...)
		}
	}
	for _, r := range was {
		if !hasRule(now, r) && hasRule(there, r) {
			p.rule(n, "unbind", strings.Fields(r)...)
		}
	}
	if len(p.steps) > planned {
		p.last().endsRules = true
	}
}

func (a *admin) editLUNs(p *plan, t *confTarget, have *api.Target, was, now, there *targetSettings) {
	n := fmt.Sprint(have.TID)
	for _, num := range keysOf(was.LUNs, now.LUNs) {
		before, had := was.LUNs[num]
		after, has := now.LUNs[num]
		disk, served := there.LUNs[num]
		another := had && has && (before.Path != after.Path || before.Block != after.Block)

		if served && disk.Path == before.Path && (another || had && !has) {
			if have.Sessions > 0 && !a.force {
				p.warn("# LUN %d of %s is not changed, because hosts are logged in. Close their sessions, or add --force", num, t.iqn)
				p.skip(t.iqn)
				continue
			}
			p.run("--lld", "iscsi", "--op", "delete", "--mode", "logicalunit", "--tid", n, fmt.Sprintf("--lun=%d", num))
			served = false
		}
		if !has || had && before == after {
			continue
		}

		l := t.luns[slices.IndexFunc(t.luns, func(l *confLUN) bool { return l.number == num })]
		switch {
		case !served:
			p.lun(l, n)
		case disk.Path != after.Path || disk.Block != after.on(disk).Block:
			p.warn("# LUN %d of %s is %s instead of %s and is not changed: the LUN number was assigned outside this file",
				num, t.iqn, disk.Path, after.Path)
		case disk != after.on(disk):
			p.editFlags(n, num, &disk, &after)
		}
	}
}

// editFlags updates only the flags that differ, because a change of access mode closes the sessions
// of a disk.
func (p *plan) editFlags(n string, lun int, is, want *lunSettings) {
	set := func(kv string) { p.lunParam(n, lun, kv, kv) }
	if is.ReadOnly != want.ReadOnly {
		set("readonly=" + bit(want.ReadOnly))
	}
	if is.Removable != want.Removable {
		set("removable=" + bit(want.Removable))
	}
	switch {
	case is.NoCache == want.NoCache:
	case want.NoCache:
		set(cacheOff)
	default:
		set(cacheOn)
	}
}

func bit(b bool) string {
	if b {
		return "1"
	}
	return "0"
}

func or(s, otherwise string) string {
	if s == "" {
		return otherwise
	}
	return s
}

// keysOf returns the sorted union of the keys of two maps.
func keysOf[K int | string, V any](a, b map[K]V) []K {
	all := maps.Clone(a)
	if all == nil {
		all = map[K]V{}
	}
	maps.Copy(all, b)
	return slices.Sorted(maps.Keys(all))
}
