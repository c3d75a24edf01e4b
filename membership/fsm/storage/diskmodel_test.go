package storage

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// modelHost is what a host or a node knows about the disk, and what has really happened to it.
type modelHost struct {
	name      string
	node      bool
	key       string // of the current token
	initiator int
	open      bool   // the host has cached data
	grant     uint64 // under which the host has opened the disk
	secret    uint64 // log index of the account whose secret the host knows
	stale     bool   // another host has written while this one had no access
}

// diskModel applies random events to one disk. Every host writes whenever it can.
type diskModel struct {
	*lab
	rand   *rand.Rand
	fenced map[string]bool
	hosts  []*modelHost
	saved  *Disk // the disk of a backup, taken while no host had it
	joined bool  // a request with Join has succeeded since the disk last had one host
	trace  []string
}

func (m *diskModel) chance(n int) bool { return m.rand.IntN(n) == 0 }
func (m *diskModel) pick() *modelHost  { return m.hosts[m.rand.IntN(len(m.hosts))] }

func (m *diskModel) note(format string, a ...any) {
	m.trace = append(m.trace, fmt.Sprintf(format, a...))
}

func (m *diskModel) fail(format string, a ...any) {
	m.t.Fatalf("%s, after:\n%s", fmt.Sprintf(format, a...), strings.Join(m.trace, "\n"))
}

func (m *diskModel) apply(c any) error {
	m.index++
	_, err := m.Apply(m.index, c)
	return err
}

func (m *diskModel) newToken(h *modelHost) {
	h.key = fmt.Sprintf("%064x", m.index)
	if err := m.apply(&HostSet{Name: h.name, Key: h.key}); err != nil {
		m.fail("new token: %v", err)
	}
}

// hasAccess reports whether the target accepts the secret that the host knows.
func (m *diskModel) hasAccess(h *modelHost) bool {
	rec := m.vol().Disk.Host(h.name)
	return rec != nil && !m.fenced[h.name] && m.s.Accounts[rec.Account].Created == h.secret
}

// attach sends a request of the host, or of an operator who keeps the secret.
func (m *diskModel) attach(h *modelHost, operator bool) {
	c := attachOf(h.name)
	c.Member, c.By = h.node, DiskCaller{Kind: ByHost, Name: h.name, Key: h.key}
	if h.node {
		c.By = DiskCaller{Kind: ByNode}
	}
	c.Initiator, c.Account = fmt.Sprint(c.Initiator, ".", h.initiator), fmt.Sprint(c.Account, ":", m.index)
	c.Shared, c.GFS2, c.ReadOnly = !m.chance(3), m.chance(12), m.chance(8)
	if m.chance(3) {
		c.Shared, c.Join = false, m.pick().name
	}
	if operator {
		c.By = DiskCaller{Kind: ByOperator}
	} else if h.open {
		c.InUse, c.Grant, c.Held = true, h.grant, m.chance(4)
	}
	entitled := c.Held && m.hasAccess(h)
	err := m.apply(&c)
	m.note("%d: attach %s by %s: shared %v, gfs2 %v, read-only %v, join %q, held %v, grant %d: refused %v",
		m.index, c.Initiator, c.By.Kind, c.Shared, c.GFS2, c.ReadOnly, c.Join, c.Held, c.Grant, err != nil)
	if err != nil {
		if entitled {
			m.fail("%s has had the disk without interruption and is refused: %v", h.name, err)
		}
		return
	}
	m.joined = m.joined || c.Join != ""
	if operator || m.fenced[h.name] { // the targets refuse a fenced node whatever secret it has
		return
	}
	if h.stale {
		m.fail("%s gets a secret although it has missed a write", h.name)
	}
	d := m.vol().Disk
	rec := d.Host(h.name)
	h.open, h.grant, h.secret = true, d.GrantOf(rec), m.s.Accounts[rec.Account].Created
}

func (m *diskModel) step() {
	h := m.pick()
	switch n := m.rand.IntN(20); {
	case n < 8:
		m.attach(h, !h.node && m.chance(5))
	case n < 11:
		m.note("detach %s", h.name)
		_ = m.apply(&DiskDetach{Volume: volID, Host: h.name, By: DiskCaller{Kind: ByOperator}})
	case n < 12:
		m.note("reboot %s", h.name)
		h.open, h.stale, h.secret = false, false, 0
	case n < 14 && h.node:
		m.note("remove %s, which joins again", h.name)
		m.NodeChanged(m.index, fsm.NodeEvent{What: fsm.NodeRemoved, Node: h.name})
	case n < 14:
		m.note("revoke %s, which gets a new token", h.name)
		_ = m.apply(&HostChange{Name: h.name, Key: h.key, Revoke: true})
		m.newToken(h)
	case n < 17 && h.node:
		m.toggleFence(h)
	case n < 17:
		m.note("new token for %s", h.name)
		m.newToken(h)
	case n < 18 && h.node:
		h.initiator++
	case n >= 18:
		m.backupOrRestore()
	}
}

// toggleFence fences a node or admits it. Admission requires that the node has no sessions, which
// matters if its record has outlived the fence.
func (m *diskModel) toggleFence(h *modelHost) {
	m.fenced[h.name] = !m.fenced[h.name]
	m.note("%s fenced: %v", h.name, m.fenced[h.name])
	if m.fenced[h.name] {
		m.NodeChanged(m.index, fsm.NodeEvent{What: fsm.NodeFenced, Node: h.name})
	} else if m.vol().Disk.Host(h.name) != nil {
		h.open, h.stale, h.secret = false, false, 0
	}
}

func (m *diskModel) backupOrRestore() {
	if d := m.vol().Disk; m.saved == nil && d != nil && len(d.Hosts) == 0 {
		m.note("back up")
		m.saved = d.clone()
	} else if m.saved != nil {
		m.note("restore")
		m.s.renewVolume(m.vol()).Disk, m.saved = m.saved, nil
		m.s.Targets, m.s.Accounts = map[string]*Target{}, nil
		m.DetachHosts(m.index)
	}
}

// write lets every host with access write, and checks which hosts have an exclusive disk.
func (m *diskModel) write() {
	d := m.vol().Disk
	if d == nil {
		return
	}
	if m.joined = m.joined && len(d.Hosts) > 1; !d.Shared && (len(d.Hosts) > 2 || len(d.Hosts) == 2 && !m.joined) {
		m.fail("%d hosts have an exclusive disk", len(d.Hosts))
	}
	for _, w := range m.hosts {
		if !m.hasAccess(w) || d.Host(w.name).ReadOnly {
			continue
		}
		for _, h := range m.hosts {
			h.stale = h.stale || h.open && !m.hasAccess(h)
		}
	}
}

// No host with cached data gets a secret after it has missed a write (SAFETY §4.8), a host that never
// lost access keeps it, and two hosts have an exclusive disk only by a join.
func TestDiskModel(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for seed := range uint64(6000) {
		l, fenced := diskLab(t)
		m := &diskModel{lab: l, fenced: fenced, rand: rand.New(rand.NewPCG(seed, 0))}
		all := []*modelHost{{name: "web1"}, {name: "h1", node: true}, {name: "h2", node: true}, {name: "web2"}}
		first := m.rand.IntN(3)
		m.hosts = all[first : first+2+m.rand.IntN(3-first)]
		for _, h := range m.hosts {
			if !h.node {
				m.newToken(h)
			}
		}
		for range 40 {
			m.step()
			m.write()
		}
		if err := newChecker(l.Machine).Check(); err != nil {
			m.fail("%v", err)
		}
	}
}

// A fenced node loses its record when another node continues under a new initiator name. It is stale
// from then on, even while that other node is fenced too.
func TestNodeDroppedByAContinuingNodeIsStale(t *testing.T) {
	t.Parallel()
	l, fenced := diskLab(t)
	h1, h2 := attachOf("h1"), attachOf("h2")
	for _, c := range []*DiskAttach{&h1, &h2} {
		c.By, c.Shared = DiskCaller{Kind: ByNode}, true
		l.must(*c)
		c.InUse, c.Grant = true, l.index
	}
	fenced["h2"] = true
	h1.Initiator += ".new"
	l.must(h1)
	fenced["h1"], fenced["h2"] = true, false
	l.refused(h2, "other hosts may have written")
}
