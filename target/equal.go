package target

import (
	"bytes"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// Usually only one of possibly a thousand targets changes at a time, so Apply skips unchanged
// targets.

// same reports whether two target configurations are equal.
func (t *Target) same(o *Target) bool {
	return t.IQN == o.IQN && t.Alias == o.Alias && t.TPGT == o.TPGT && t.RelPort == o.RelPort && t.Offline == o.Offline &&
		t.MaxSend == o.MaxSend && t.QueueDepth == o.QueueDepth && t.NopInterval == o.NopInterval &&
		t.NopTimeout == o.NopTimeout &&
		t.Redirect == o.Redirect && t.RedirectForever == o.RedirectForever && slices.Equal(t.Portals, o.Portals) &&
		t.ACL.same(&o.ACL) && t.Auth.same(&o.Auth) && sameWant(&t.Want, &o.Want) && slices.Equal(t.Elsewhere, o.Elsewhere) &&
		slices.EqualFunc(t.LUNs, o.LUNs, func(a, b LUN) bool { return a.same(&b) })
}

func (a *ACL) same(o *ACL) bool {
	return a.Open == o.Open && slices.Equal(a.Names, o.Names) && slices.Equal(a.Nets, o.Nets) &&
		maps.Equal(a.Accounts, o.Accounts) &&
		slices.Equal(a.ReadOnly, o.ReadOnly)
}

func (a *Auth) same(o *Auth) bool {
	return a.Out.same(o.Out) && slices.EqualFunc(a.Accounts, o.Accounts, Account.same) &&
		slices.Equal(a.Algorithms, o.Algorithms)
}

func (a Account) same(o Account) bool { return a.Name == o.Name && bytes.Equal(a.Secret, o.Secret) }

func sameWant(a, b *iscsi.Want) bool {
	return a.Params == b.Params && slices.Equal(a.HeaderDigests, b.HeaderDigests) &&
		slices.Equal(a.DataDigests, b.DataDigests) && slices.Equal(a.TaskReportings, b.TaskReportings)
}

func (l *LUN) same(o *LUN) bool {
	return l.Number == o.Number && l.Volume == o.Volume && l.Generation == o.Generation && l.sameUnit(o) &&
		l.Serving == o.Serving &&
		l.Limits == o.Limits && l.ReadOnly == o.ReadOnly && l.Removable == o.Removable && l.NoCache == o.NoCache &&
		sameGroups(l.Groups, o.Groups)
}

func sameGroups(a, b []scsi.PortGroup) bool {
	return slices.EqualFunc(a, b, func(a, b scsi.PortGroup) bool {
		return a.Preferred == b.Preferred && a.State == b.State && a.Group == b.Group && a.Status == b.Status &&
			slices.Equal(a.Ports, b.Ports)
	})
}

// clone returns a copy that shares nothing that a caller could modify.
func (t *Target) clone() *Target {
	c := *t
	c.Portals, c.LUNs = slices.Clone(t.Portals), slices.Clone(t.LUNs)
	c.Elsewhere = slices.Clone(t.Elsewhere)
	for i := range c.LUNs {
		l := &c.LUNs[i]
		l.Groups = slices.Clone(l.Groups)
		for j := range l.Groups {
			l.Groups[j].Ports = slices.Clone(l.Groups[j].Ports)
		}
	}
	c.ACL.Names, c.ACL.Nets, c.ACL.Accounts = slices.Clone(t.ACL.Names), slices.Clone(t.ACL.Nets),
		maps.Clone(t.ACL.Accounts)
	c.ACL.ReadOnly = slices.Clone(t.ACL.ReadOnly)
	c.Auth.Accounts, c.Auth.Algorithms = slices.Clone(t.Auth.Accounts), slices.Clone(t.Auth.Algorithms)
	for i := range c.Auth.Accounts {
		c.Auth.Accounts[i].Secret = bytes.Clone(c.Auth.Accounts[i].Secret)
	}
	c.Auth.Out.Secret = bytes.Clone(t.Auth.Out.Secret)
	c.Want.HeaderDigests, c.Want.DataDigests = slices.Clone(t.Want.HeaderDigests), slices.Clone(t.Want.DataDigests)
	c.Want.TaskReportings = slices.Clone(t.Want.TaskReportings)
	return &c
}
