package status

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// Whoever has a volume go on with one of its copies by force has to know which copy is newer. That
// follows from the record, and from what the copies say of themselves as long as they run.

// grade of a copy, by what it may lack.
type grade int

const (
	whole   grade = iota // in sync, and nothing says that it lost anything
	cut                  // in sync, and it may have lost writes that were not flushed
	unknown              // its disk was put back, or what it had to remember is lost
	behind               // it left the in-sync set
)

// had is what is known of one copy.
type had struct {
	grade grade
	heard bool     // its node runs
	upTo  core.LSN // of cut and unknown: it has everything until there
	since uint64   // of behind: the epoch in which it left
	mixed bool     // it was being brought up to date: some blocks are newer than others
	fails bool     // its disk does, and it does not serve before that is mended
	shut  bool     // its disk failed before it was opened, or is not there
}

func (p *Picture) had(c *replica.Config, node string) (h had) {
	r := p.reportOf(node, c.UUID)
	h.shut = r.Shut()
	st := &replica.State{}
	if r != nil && r.Replica != nil {
		st = r.Replica
	}
	h.heard = h.shut || r != nil && r.Replica != nil
	h.fails, h.upTo = h.shut || st.Failed, st.Commit
	o := c.Other(node)
	switch {
	case o != nil:
		h.grade, h.since, h.mixed = behind, o.Since, st.Partial
	case st.Blank:
		h.grade = unknown
	case st.Suspect:
		h.grade = cut
	}
	return h
}

// mend says what has a copy serve again whose disk fails.
func (h had) mend(node string) string {
	if h.shut {
		return "mount or mend the disk of " + node
	}
	return "mend the disk of " + node + " and restart clusterd there"
}

// newer tells whether a copy is known to have more than another one.
func (h had) newer(o had) bool {
	switch {
	case h.grade == unknown && o.grade != unknown, h.grade == behind && o.grade == unknown:
		return false // nobody can tell
	case h.grade != o.grade:
		return h.grade < o.grade
	case h.grade == behind:
		return h.since > o.since
	case h.grade == cut && h.fails != o.fails:
		return o.fails
	}
	return h.grade != whole && h.upTo.Compare(o.upTo) > 0
}

// String says what a copy lacks, "" if it lacks nothing.
func (h had) String() string {
	switch {
	case h.mixed:
		return fmt.Sprintf("all since epoch %d in parts: it was being brought up to date, and is a mixture of old and new blocks", h.since)
	case h.grade == behind:
		return fmt.Sprintf("what was written since epoch %d", h.since)
	case h.grade == unknown:
		return "nobody knows what: its disk was put back, or what it had to remember is lost"
	case h.grade == cut:
		return "perhaps writes that were not flushed: it lost power, or a flush"
	}
	return ""
}

// Newer are the nodes whose copies are known to be newer than that on node, the best first, and of
// them those that run. Pure.
func Newer(p *Picture, c *replica.Config, node string) (all, running []string) {
	mine := p.had(c, node)
	known := map[string]had{}
	for _, n := range c.Members() {
		if o := c.Other(n); n == node || o != nil && o.State == core.NewCopy {
			continue
		}
		if h := p.had(c, n); h.newer(mine) {
			known[n] = h
			all = append(all, n)
		}
	}
	slices.SortStableFunc(all, func(a, b string) int {
		switch {
		case known[a].newer(known[b]):
			return -1
		case known[b].newer(known[a]):
			return 1
		}
		return 0
	})
	for _, n := range all {
		if known[n].heard {
			running = append(running, n)
		}
	}
	return all, running
}

// lacks fills in what the copies of a volume that is not served lack, for whoever has to choose.
func lacks(p *Picture, c *replica.Config, a *api.Volume) {
	if len(a.Members) < 2 {
		return
	}
	for i := range a.Members {
		m := &a.Members[i]
		newer, _ := Newer(p, c, m.Node)
		m.Lacks, m.Newer = p.had(c, m.Node).String(), strings.Join(newer, ",")
	}
}

// Newest is the copy to go on with if the others do not come back: that on node, unless one that
// runs is known to be newer. Pure.
func Newest(p *Picture, c *replica.Config, node string) string {
	if _, running := Newer(p, c, node); len(running) > 0 {
		return running[0]
	}
	return node
}

// RefuseUnheard refuses to go on with the copy on node while another in-sync one is on a node that runs, and has not said
// yet what it has: its storage worker starts, or opens it. Only an operator who names that node loses what it has. Pure.
func RefuseUnheard(p *Picture, name string, c *replica.Config, node string, givenUp []string) error {
	for _, n := range c.ISR {
		r := p.reportOf(n, c.UUID)
		if n == node || p.Leases[n].Left <= 0 || r.Shut() || r != nil && r.Replica != nil || slices.Contains(givenUp, n) {
			continue
		}
		return api.Errorf(api.CodeRefused, "clusteradm volume status "+name,
			"%s runs, and has not said yet what its copy of volume %s has, which may be newer. Wait for it; to lose what only it has, add --give-up %s",
			n, name, n)
	}
	return nil
}

// RefuseOlder refuses to go on with the copy on node while one that runs is newer, unless the
// operator gave that one up by name. Pure.
func RefuseOlder(p *Picture, name string, c *replica.Config, node string, givenUp []string) error {
	for _, n := range c.ISR {
		if r := p.reportOf(n, c.UUID); n != node && r != nil && r.Replica != nil && r.Replica.Role != core.Suspended {
			return nil // it may serve: the record refuses, and says what helps
		}
	}
	look := "clusteradm volume status " + name
	if h := p.had(c, node); h.fails {
		return api.Errorf(api.CodeRefused, look,
			"the disk with the copy of volume %s on %s fails. First %s: a copy that has everything then serves by itself",
			name, node, h.mend(node))
	}
	_, running := Newer(p, c, node)
	running = slices.DeleteFunc(running, func(n string) bool { return slices.Contains(givenUp, n) })
	if len(running) == 0 {
		return nil
	}
	better, next := strings.Join(running, " and "), forced(name, running[0])
	if p.had(c, running[0]).fails {
		next = look // what to mend
	}
	return api.Errorf(api.CodeRefused, next,
		"the copy of volume %s on %s is newer than that on %s, which lacks %s. To lose what only the newer one has, add --give-up %s",
		name, better, node, p.had(c, node), strings.Join(running, ","))
}
