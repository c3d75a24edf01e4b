package verbs

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// maxListedNames is how many objects are listed by name when they share a problem.
const maxListedNames = 3

// mergeProblems merges the problems that several objects have for the same cause. A thousand
// single-replica volumes thus become one problem, and a volume that is down stands out next to it.
// Other problems are unchanged. A merged problem takes the position and the code of its first
// occurrence.
func mergeProblems(problems []api.Problem) []api.Problem {
	type group struct {
		at        int // at is the index of the merged problem in out.
		names     []string
		perObject bool // perObject means that the remedy must be applied to each object.
	}
	var out []api.Problem
	groups := map[api.Problem]*group{}
	for _, p := range problems {
		key, name := mergeKey(p)
		if name == "" {
			out = append(out, p)
			continue
		}
		g := groups[key]
		if g == nil {
			g = &group{at: len(out), perObject: key.Action != p.Action || key.Command != p.Command}
			groups[key], out = g, append(out, p)
		}
		g.names = append(g.names, name)
	}
	for key, g := range groups {
		n, p := len(g.names), &out[g.at]
		if n == 1 {
			continue
		}
		if p.Code == "" {
			p.What = fmt.Sprintf("%d volumes are %s: %s", n, key.What, listNames(g.names))
		} else {
			p.What = fmt.Sprintf("%s; %d other %s the same problem: %s", p.What, n-1,
				either(n == 2, p.Kind+" has", p.Kind+"s have"), listNames(g.names[1:]))
		}
		p.Name = ""
		if g.perObject {
			p.Action += " (the command is for " + g.names[0] + "; repeat it for each of the others)"
		}
	}
	return out
}

// mergeKey returns a value that is equal for problems that differ only in their object, and the
// name of that object. The name is "" for a problem that must not be merged.
func mergeKey(p api.Problem) (key api.Problem, name string) {
	key = api.Problem{Severity: p.Severity, Code: p.Code, Kind: p.Kind}
	switch {
	case p.Code == "": // release 0.2.0 sends only text
		key.Kind = "volume"
		name, key.What = parseVolumeProblem(p.What)
	case p.Kind == "node": // there are few nodes, and the operator must see the command for each
		return key, ""
	case p.Kind == "volume": // the text differs, because it lists the volume's LUNs
		name = p.Name
	default: // the text may have details that merging would hide
		name, key.What = p.Name, maskName(p.What, p.Kind, p.Name)
	}
	key.Cause = maskName(p.Cause, key.Kind, name)
	key.Action = maskName(p.Action, key.Kind, name)
	key.Command = maskName(p.Command, key.Kind, name)
	return key, name
}

// parseVolumeProblem splits a text such as "volume v1 (LUNs) is degraded" into name and state. The
// name is "" for other texts.
func parseVolumeProblem(what string) (name, state string) {
	rest, ok := strings.CutPrefix(what, "volume ")
	subject, state, is := strings.Cut(rest, " is ")
	if !ok || !is {
		return "", ""
	}
	name, _, _ = strings.Cut(subject, " ")
	return name, state
}

// maskName replaces an object's name in text with a placeholder, but only inside a command or after
// the object's kind. Elsewhere the name may be an ordinary word, because a volume can be named "a".
func maskName(text, kind, name string) string {
	words := strings.Split(text, " ")
	command := false
	for i, w := range words {
		command = command || w == "clusteradm"
		if w == name && (command || i > 0 && words[i-1] == kind) {
			words[i] = "\x00"
		}
	}
	return strings.Join(words, " ")
}

// listNames lists the first few names and counts the rest.
func listNames(names []string) string { return advice.Abridge(names, maxListedNames) }

// codeSuffix returns the text that status appends to a problem, so that a user can look up its
// code.
func codeSuffix(p api.Problem) string {
	if p.Code == "" {
		return ""
	}
	return " [" + clean(string(p.Code)) + "]"
}

// statusRows is the number of volumes, and of LUNs, that status lists. The list commands show all
// of them.
const statusRows = 20

// statusPart returns the rows that status shows. It returns all rows if there are few or with -o
// wide, and otherwise the least healthy rows.
func statusPart[T any](a *app, rows []T, health func(T) api.Health) []T {
	if len(rows) <= statusRows || a.format == "wide" {
		return rows
	}
	rank := []api.Health{api.HealthFaulted, api.HealthNoQuorum, api.HealthDegraded}
	sorted := slices.Clone(rows)
	slices.SortStableFunc(sorted, func(a, b T) int {
		return rankOf(rank, health(a)) - rankOf(rank, health(b))
	})
	return sorted[:statusRows]
}

// printOmitted prints the number of omitted rows and the command that lists them.
func printOmitted(w io.Writer, left int, command string) {
	if left > 0 {
		fmt.Fprintf(w, "  and %d more: %s\n", left, command)
	}
}

// rankOf returns the index of h in rank, or len(rank) if h is not in it.
func rankOf(rank []api.Health, h api.Health) int {
	if i := slices.Index(rank, h); i >= 0 {
		return i
	}
	return len(rank)
}
