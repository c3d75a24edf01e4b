package verbs

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// namedOf is how many objects are listed by name when they share a problem.
const namedOf = 3

// common merges the problems that several volumes have for the same cause. A thousand
// single-replica volumes thus become one problem, and a volume that is down stands out next to it.
// Other problems are unchanged. A merged problem takes the position of its first occurrence.
func common(ps []api.Problem) []api.Problem {
	type kind struct {
		at    int // index in out
		state string
		names []string
		each  bool // the remedy must be applied to each volume
	}
	var out []api.Problem
	var kinds []*kind
	byText := map[api.Problem]*kind{}
	for _, p := range ps {
		name, state := volumeState(p.What)
		if name == "" {
			out = append(out, p)
			continue
		}
		key := api.Problem{Severity: p.Severity, What: state, Cause: withoutName(p.Cause, name),
			Action: withoutName(p.Action, name), Command: withoutName(p.Command, name)}
		k := byText[key]
		if k == nil {
			k = &kind{at: len(out), state: state, each: key.Action != p.Action || key.Command != p.Command}
			byText[key], kinds, out = k, append(kinds, k), append(out, p)
		}
		k.names = append(k.names, name)
	}

	for _, k := range kinds {
		n := len(k.names)
		if n == 1 {
			continue
		}
		p := &out[k.at]
		p.What = fmt.Sprintf("%d volumes are %s: %s", n, k.state, few(k.names))
		if k.each {
			p.Action += " (the command is for " + k.names[0] + "; each of the others needs its own)"
		}
	}
	return out
}

// volumeState splits a text such as "volume v1 (LUNs) is degraded" into name and state. The name is
// "" for other texts.
func volumeState(what string) (name, state string) {
	rest, ok := strings.CutPrefix(what, "volume ")
	subject, state, is := strings.Cut(rest, " is ")
	if !ok || !is {
		return "", ""
	}
	name, _, _ = strings.Cut(subject, " ")
	return name, state
}

// withoutName replaces a volume's name in text with a placeholder, but only inside a command or
// after the word "volume". Elsewhere the name may be an ordinary word, because a volume can be
// named "a".
func withoutName(text, name string) string {
	words := strings.Split(text, " ")
	command := false
	for i, w := range words {
		command = command || w == "clusteradm"
		if w == name && (command || i > 0 && words[i-1] == "volume") {
			words[i] = "\x00"
		}
	}
	return strings.Join(words, " ")
}

// few lists the first few names and counts the rest.
func few(names []string) string {
	if n := len(names) - namedOf; n > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:namedOf], ", "), n)
	}
	return strings.Join(names, ", ")
}

// statusRows is the number of volumes, and of LUNs, that status lists. The list commands show all
// of them.
const statusRows = 20

// statusPart returns the rows that status shows. It returns all rows if there are few or with -o
// wide, and otherwise the least healthy rows. left is the number of omitted rows.
func statusPart[T any](a *app, rows []T, health func(T) api.Health) (show []T, left int) {
	if len(rows) <= statusRows || a.format == "wide" {
		return rows, 0
	}
	rank := []api.Health{api.HealthFaulted, api.HealthNoQuorum, api.HealthDegraded}
	sorted := slices.Clone(rows)
	slices.SortStableFunc(sorted, func(a, b T) int {
		return place(rank, health(a)) - place(rank, health(b))
	})
	return sorted[:statusRows], len(rows) - statusRows
}

// more prints the number of omitted rows and the command that lists them.
func more(w io.Writer, left int, command string) {
	if left > 0 {
		fmt.Fprintf(w, "  and %d more: %s\n", left, command)
	}
}

// place returns the index of h in rank, or len(rank) if h is not in it.
func place(rank []api.Health, h api.Health) int {
	if i := slices.Index(rank, h); i >= 0 {
		return i
	}
	return len(rank)
}
