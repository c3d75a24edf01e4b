package verbs

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

// The status of a healthy cluster fits on a screen of this size.
const (
	screenColumns = 100
	screenLines   = 24
)

// statusSection is one table of status.
type statusSection struct {
	table *table
	// optional lists the columns that a narrow table omits, the least important first.
	optional []string
	noun     string   // names one object
	command  string   // lists the objects
	states   []string // of all objects, including those that are not in the table
}

func (s statusSection) write(w io.Writer) {
	s.table.write(w, "  ")
	printOmitted(w, len(s.states)-len(s.table.rows), s.command)
}

// summary returns the line that replaces the table.
func (s statusSection) summary() string {
	counts := map[string]int{}
	for _, state := range s.states {
		counts[state]++
	}
	var parts []string
	for _, state := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, either(len(counts) == 1, "", fmt.Sprintf("%d ", counts[state]))+clean(state))
	}
	return fmt.Sprintf("  %d %s (%s): %s", len(s.states), plural(len(s.states), s.noun), strings.Join(parts, ", "), s.command)
}

// writeSections prints each section after an empty line. The sections from the index summarized on
// are replaced by their summaries.
func writeSections(w io.Writer, sections []statusSection, summarized int) {
	for i, s := range sections {
		if i <= summarized {
			fmt.Fprintln(w)
		}
		if i < summarized {
			s.write(w)
		} else {
			fmt.Fprintln(w, s.summary())
		}
	}
}

// writeSectionsWithin prints the sections within the width of the screen and the given number of
// lines. It omits optional columns, and then summarizes the sections, beginning with the last one.
func writeSectionsWithin(w io.Writer, sections []statusSection, lines int) {
	summarized := len(sections)
	for i, s := range sections {
		if !s.table.narrow(screenColumns-2, s.optional) {
			summarized = min(summarized, i)
		}
	}
	for ; summarized > 0; summarized-- {
		var b bytes.Buffer
		writeSections(&b, sections, summarized)
		if lineCount(&b) <= lines {
			break
		}
	}
	writeSections(w, sections, summarized)
}

func lineCount(b *bytes.Buffer) int { return bytes.Count(b.Bytes(), []byte("\n")) }

// breakClauses breaks each line of text that is longer than width after its semicolons.
func breakClauses(text string, width int) string {
	var out []string
	for line := range strings.SplitSeq(text, "\n") {
		out = append(out, "")
		for clause := range strings.SplitAfterSeq(line, "; ") {
			last := &out[len(out)-1]
			if *last != "" && utf8.RuneCountInString(*last+clause) > width {
				*last = strings.TrimSuffix(*last, " ")
				out = append(out, clause)
			} else {
				*last += clause
			}
		}
	}
	return strings.Join(out, "\n")
}

// statusSections returns the tables of the nodes, the volumes and the LUNs, if there are any.
func (a *app) statusSections(st api.Status) []statusSection {
	nodes := statusSection{table: a.statusNodes(st.Nodes), noun: "node", command: "clusteradm node list",
		optional: []string{"LEASE", "CONTROL", "WORKERS"}}
	for _, n := range st.Nodes {
		nodes.states = append(nodes.states, nodeState(n))
	}

	volumes := statusSection{table: &table{colors: a.colors(a.Out)}, noun: "volume", command: "clusteradm volume list",
		optional: []string{"NOTE", "REPLICAS"}}
	for _, head := range []string{"VOLUME", "STATE", "SIZE", "PRIMARY", "REPLICAS", "NOTE"} {
		volumes.table.head(head, head == "SIZE", head == "STATE")
	}
	for _, v := range st.Volumes {
		volumes.states = append(volumes.states, dash(string(v.Health)))
	}
	for _, v := range statusPart(a, st.Volumes, func(v api.Volume) api.Health { return v.Health }) {
		volumes.table.row(v.Name, string(v.Health), size.Format(v.Size), dash(v.Primary), join(v.Replicas), dash(v.Cause))
	}

	luns := statusSection{table: &table{colors: a.colors(a.Out)}, noun: "LUN", command: "clusteradm lun list",
		optional: []string{"URL"}}
	for _, head := range []string{"LUN", "STATE", "VOLUME", "URL"} {
		luns.table.head(head, false, head == "STATE")
	}
	all := statusLUNs(st)
	for _, l := range all {
		luns.states = append(luns.states, dash(string(l.State)))
	}
	for _, l := range statusPart(a, all, func(l api.LUN) api.Health { return l.State }) {
		luns.table.row(lunName(l), dash(string(l.State)), l.Volume, join(l.URLs))
	}
	return slices.DeleteFunc([]statusSection{nodes, volumes, luns}, func(s statusSection) bool { return len(s.states) == 0 })
}
