// Package advice builds the commands that messages suggest.
//
// A suggested command is a constant template and its values, never a concatenation, because a value
// can be a name that an initiator or a tenant has chosen:
//
//	advice.Run("acl remove %s %s", target, initiator)
//
// Run turns the template into a list of arguments, and prints each of them with Quote. Advice
// travels in that printed form, because errors, stored jobs and older nodes have only a string for
// it. The form is canonical, so Parse recovers the action and its arguments for the API.
//
// The package is pure, so the state machines can use it.
package advice

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

const program = "clusteradm"

// verb matches a formatting verb in a template.
var verb = regexp.MustCompile(`%[0-9.]*[a-z]`)

// Run returns a clusteradm command for a shell. The template has the words after "clusteradm", with
// the verbs of package fmt. Each word becomes exactly one argument, whatever its values contain,
// and a value is never taken for a flag. A []string or an Each must be a word of its own, and
// becomes several arguments. A value in the first word is the name of a command, such as "lun list".
func Run(template string, values ...any) string {
	words := expand(template, values)
	if strings.HasPrefix(template, "%") {
		words = slices.Concat(expand(words[0].text, nil), words[1:])
	}
	if slices.ContainsFunc(words, word.resemblesFlag) {
		words = protectFromFlags(words)
	}
	return program + " " + join(words)
}

// Shell is like Run for another program, whose name is the first word of the template. A value that
// begins with "-" is taken for a file, and gets the prefix "./".
func Shell(template string, values ...any) string {
	words := expand(template, values)
	for i, w := range words {
		if w.resemblesFlag() {
			words[i].text = "./" + w.text
		}
	}
	return join(words)
}

// Each is a value that repeats the flag in front of it for each of its elements.
type Each []string

// word is one argument of a command.
type word struct {
	text  string
	value bool // the argument begins with a value, and not with text from the template
}

func (w word) resemblesFlag() bool { return w.value && isFlag(w.text) }

func isFlag(text string) bool { return len(text) > 1 && text[0] == '-' }

// expand returns the arguments that a template and its values stand for.
func expand(template string, values []any) (words []word) {
	for field := range strings.FieldsSeq(template) {
		n := min(len(verb.FindAllStringIndex(field, -1)), len(values))
		own := values[:n]
		values = values[n:]
		if n == 0 {
			words = append(words, word{text: field})
			continue
		}
		switch list := own[0].(type) {
		case []string:
			for _, text := range list {
				words = append(words, word{text, true})
			}
		case Each:
			flag := words[len(words)-1]
			words = words[:len(words)-1]
			for _, text := range list {
				words = append(words, flag, word{text, true})
			}
		default:
			words = append(words, word{fmt.Sprintf(field, own...), field[0] == '%'})
		}
	}
	return words
}

// protectFromFlags rearranges a clusteradm command so that no value is read as a flag. It attaches
// such a value to its flag with "=", or moves all operands behind "--".
func protectFromFlags(words []word) []word {
	n := 0
	for name := ""; n < len(words) && continuesName(name, words[n].text); n++ {
		name = strings.TrimSpace(name + " " + words[n].text)
	}
	var flags, operands []word
	for i := n; i < len(words); i++ {
		switch w := words[i]; {
		case w.value || !isFlag(w.text):
			operands = append(operands, w)
		case w.text == "--":
			operands, i = append(operands, words[i+1:]...), len(words)
		case !takesValue(w.text) || i+1 == len(words) || !words[i+1].value && isFlag(words[i+1].text):
			flags = append(flags, w)
		case words[i+1].resemblesFlag():
			flags, i = append(flags, word{text: w.text + "=" + words[i+1].text}), i+1
		default:
			flags, i = append(flags, w, words[i+1]), i+1
		}
	}
	if slices.ContainsFunc(operands, func(w word) bool { return isFlag(w.text) }) {
		return slices.Concat(words[:n], flags, []word{{text: "--"}}, operands)
	}
	return slices.Concat(words[:n], operands, flags)
}

func join(words []word) string {
	quoted := make([]string, len(words))
	for i, w := range words {
		quoted[i] = Quote(w.text)
	}
	return strings.Join(quoted, " ")
}
