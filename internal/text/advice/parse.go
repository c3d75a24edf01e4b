package advice

import (
	"slices"
	"strings"
	"unicode/utf8"
)

// maxText is the length of the longest advice that has an action. Longer text gets shortened.
const maxText = 4 << 10

// Action is a clusteradm command with its arguments. api.Action describes the fields.
type Action struct {
	Name         string
	Args         []string
	Flags        map[string]string
	Placeholders []string
	LastResort   bool
}

// Parse returns the action with which advice begins. The command must be written as Run writes it,
// and must be followed by nothing, by ", " or by "; ". Parse reports false for all other advice,
// because a missing action is harmless and a wrong one is not. It ignores commands later in the
// text, where a name could imitate one.
func Parse(text string) (Action, bool) {
	a, ok := parse(text)
	if !ok {
		return Action{}, false
	}
	a.LastResort = a.isLastResort()
	return a, true
}

// parse is like Parse, but returns the arguments up to a repeated flag.
func parse(text string) (Action, bool) {
	rest, ok := strings.CutPrefix(strings.TrimPrefix(text, "run "), program)
	if !ok || len(text) > maxText {
		return Action{}, false
	}
	var a Action
	var words []string
	for strings.HasPrefix(rest, " ") {
		var w string
		switch w, rest, ok = unquote(rest[1:]); {
		case !ok || !utf8.ValidString(w):
			return Action{}, false
		case words == nil && continuesName(a.Name, w):
			a.Name = strings.TrimSpace(a.Name + " " + w)
		case slices.Contains(prose, w):
			return Action{}, false
		default:
			words = append(words, w)
		}
	}
	complete := rest == "" || strings.HasPrefix(rest, ", ") || strings.HasPrefix(rest, "; ")
	if !complete || a.Name == "" {
		return Action{}, false
	}
	ok = a.setArguments(words)
	return a, ok
}

// setArguments sorts the words after the name into operands and flags. It reports false if a flag
// is repeated.
func (a *Action) setArguments(words []string) bool {
	note := func(value string) string {
		if placeholder.MatchString(value) && !slices.Contains(a.Placeholders, value) {
			a.Placeholders = append(a.Placeholders, value)
		}
		return value
	}
	onlyOperands := false
	for i := 0; i < len(words); i++ {
		w := words[i]
		if onlyOperands || !isFlag(w) {
			a.Args = append(a.Args, note(w))
			continue
		}
		if w == "--" {
			onlyOperands = true
			continue
		}
		name, value, attached := strings.Cut(strings.TrimLeft(w, "-"), "=")
		if takesValue(w) && i+1 < len(words) && !isFlag(words[i+1]) {
			value, i = words[i+1], i+1
		} else if !attached {
			value = "true"
		}
		if _, repeated := a.Flags[name]; repeated {
			return false
		}
		if a.Flags == nil {
			a.Flags = map[string]string{}
		}
		a.Flags[name] = note(value)
	}
	return true
}
