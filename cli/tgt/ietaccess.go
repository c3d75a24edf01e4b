package tgt

import (
	"errors"
	"io/fs"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

// ietRules is one of the access control files next to an ietd.conf. Its lines have the form "TARGET
// WHO, …". The first line that names the target or ALL applies.
type ietRules struct {
	file    string
	there   bool
	entries []*entry // each entry's key is the target
}

func readIETRules(fsys files, path string) (*ietRules, error) {
	r := &ietRules{file: path}
	text, err := fsys.text(path)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	r.there = true
	for n, line := range strings.Split(text, "\n") {
		if name, who := cutWord(line); name != "" && name[0] != '#' {
			r.entries = append(r.entries, &entry{key: name, value: who, file: path, line: n + 1})
		}
	}
	return r, err
}

// of returns the entry that applies to a target and the items that it lists. all is true if it
// lists ALL.
func (r *ietRules) of(iqn string) (e *entry, who []string, all bool) {
	i := slices.IndexFunc(r.entries, func(e *entry) bool { return e.key == "ALL" || strings.EqualFold(e.key, iqn) })
	if i < 0 {
		return &entry{file: r.file, line: 1}, nil, false
	}
	e = r.entries[i]
	for w := range strings.SplitSeq(e.value, ",") {
		if w = strings.TrimSpace(w); w == "ALL" {
			return e, nil, true
		} else if w != "" {
			who = append(who, w)
		}
	}
	return e, who, false
}

// importAccessRules imports the access rules from the files next to an ietd.conf. It never admits
// an initiator that ietd would have denied. A rule that cannot be expressed is omitted with a note.
func (c *conf) importAccessRules(fsys files, folder string) error {
	var rules [3]*ietRules
	for i, name := range []string{"initiators.allow", "initiators.deny", "targets.allow"} {
		var err error
		if rules[i], err = readIETRules(fsys, filepath.Join(folder, name)); err != nil {
			return err
		}
	}
	allow, deny, portals := rules[0], rules[1], rules[2]
	for _, t := range c.targets {
		if e, _, all := portals.of(t.iqn); portals.there && !all {
			c.addNote(e, "portal restrictions are not supported: %s is served at every address of the cluster", t.iqn)
		}
		if !deny.there {
			if allow.there {
				c.addAllowRules(t, allow)
			}
			continue
		}
		// If initiators.deny exists, ietd admits every initiator except those that it lists and
		// initiators.allow does not.
		switch e, who, all := deny.of(t.iqn); {
		case all:
			c.addAllowRules(t, allow)
		case len(who) > 0:
			t.closed = true
			c.addNote(e, "deny rules are not supported: no initiator may log in to %s until you run `%s`", t.iqn,
				advice.Run("acl add %s INITIATOR", t.iqn))
		}
	}
	return nil
}

// addAllowRules adds the rules from initiators.allow to a target.
func (c *conf) addAllowRules(t *confTarget, allow *ietRules) {
	e, who, all := allow.of(t.iqn)
	if all {
		return
	}
	for _, w := range who {
		name := strings.ReplaceAll(w, `\.`, ".") // names are patterns with escaped dots
		net, err := netip.ParsePrefix(w)
		switch _, bad := addressRule(w); {
		case bad == nil && (err != nil || net == net.Masked()): // in ietd, no host matches 192.0.2.1/24
			t.addresses = append(t.addresses, w)
		case bad != nil && iscsi.CheckName(strings.ToLower(name)) == nil:
			t.names = append(t.names, name)
		default:
			c.addNote(e, "%s is ignored: must be an address, a network or a single initiator name", w)
		}
	}
	if len(t.addresses) > 0 && len(t.names) > 0 {
		c.addNote(e, "%s may not log in to %s: the name rules are dropped, "+
			"because a host would have to match both an address rule and a name rule", strings.Join(t.names, ", "), t.iqn)
		t.names = nil
	}
	if t.closed = len(t.addresses)+len(t.names) == 0; t.closed {
		c.addNote(e, "no initiator may log in to %s until you run `%s`", t.iqn, advice.Run("acl add %s INITIATOR", t.iqn))
	}
}

// addNote adds a note about an entry. Unlike note, it does not suppress repeats.
func (c *conf) addNote(e *entry, format string, a ...any) {
	c.notes = append(c.notes, e.errorf(format, a...).Error())
}
