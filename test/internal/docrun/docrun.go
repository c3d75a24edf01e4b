// Package docrun extracts the commands from a Markdown page and compares their actual output with
// the output that the page shows, so that the page stays correct.
//
// A command block is a fenced code block with the info string console. An optional second word
// specifies where it runs:
//
//	console           where the page's test runs, on a cluster of real processes
//	console lab       in a guest of test/lab, because it needs a kernel initiator
//	console host      not run, because it uses a host tool that is not ours
//	console shared    on hosts of test/lab that share a disk
//	console missing   not run; not implemented yet, which the test verifies
//
// In a block, a line "$ COMMAND" is a bash command, and "> MORE" continues it (a here-document).
// The lines up to the next command are its output, with standard output and standard error
// interleaved. A last line "(exit status N)" gives the exit status, which is otherwise 0. In the
// output, "…" matches any text within its line, and a line that is only "…" matches any number of
// lines.
package docrun

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Kind specifies where the commands of a block run.
type Kind string

// The kinds, by the second word of the info string.
const (
	Run     Kind = ""
	Lab     Kind = "lab"
	Host    Kind = "host"
	Shared  Kind = "shared"
	Missing Kind = "missing"
)

// Block is a fenced block of commands.
type Block struct {
	Line     int // of its first fence, from 1
	Kind     Kind
	Commands []Command
}

// Command is one command line with its expected output and exit status.
type Command struct {
	Line int    // in the page, from 1
	Text string // for bash; several lines if a here-document follows
	Want []string
	Exit int
}

// Read reads and parses the page in file.
func Read(file string) ([]Block, error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("read page: %w", err)
	}
	return Parse(file, string(b))
}

var (
	fence = regexp.MustCompile("^(`{3,})[ \t]*(.*?)[ \t]*$")
	exits = regexp.MustCompile(`^\(exit status (\d+)\)$`)
)

// Parse returns the command blocks of a page. Errors are prefixed with name. A malformed command
// block is an error, so that no block is skipped by accident.
func Parse(name, page string) ([]Block, error) {
	var out []Block
	var in string // the open fence
	var cur *Block
	for i, l := range strings.Split(page, "\n") {
		n := i + 1
		m := fence.FindStringSubmatch(l)
		if in == "" {
			if m == nil {
				continue
			}
			in = m[1]
			if words := strings.Fields(m[2]); len(words) > 0 && words[0] == "console" {
				kind := Run
				if len(words) > 1 {
					kind = Kind(words[1])
				}
				if len(words) > 2 || !slices.Contains([]Kind{Run, Lab, Host, Shared, Missing}, kind) {
					return nil, fmt.Errorf("%s:%d: unknown kind of console block %q", name, n, m[2])
				}
				cur = &Block{Line: n, Kind: kind}
			}
			continue
		}
		if m != nil && m[1] == in && m[2] == "" {
			if cur != nil {
				if len(cur.Commands) == 0 {
					return nil, fmt.Errorf("%s:%d: a console block without a command", name, cur.Line)
				}
				out = append(out, *cur)
			}
			in, cur = "", nil
			continue
		}
		if cur == nil {
			continue
		}
		if err := cur.line(n, l); err != nil {
			return nil, fmt.Errorf("%s:%d: %w", name, n, err)
		}
	}
	if in != "" {
		return nil, fmt.Errorf("%s: the last code block is not closed", name)
	}
	return out, nil
}

func (b *Block) line(n int, l string) error {
	if text, ok := strings.CutPrefix(l, "$ "); ok {
		b.Commands = append(b.Commands, Command{Line: n, Text: text})
		return nil
	}
	if len(b.Commands) == 0 {
		return fmt.Errorf("%q comes before the first command", l)
	}
	c := &b.Commands[len(b.Commands)-1]
	if c.Exit != 0 {
		return fmt.Errorf("%q comes after the exit status", l)
	}
	more, ok := strings.CutPrefix(l, "> ")
	if l == ">" {
		more, ok = "", true
	}
	if ok {
		if len(c.Want) > 0 {
			return fmt.Errorf("%q continues a command after its output has begun", l)
		}
		c.Text += "\n" + more
		return nil
	}
	if m := exits.FindStringSubmatch(l); m != nil {
		var err error
		if c.Exit, err = strconv.Atoi(m[1]); err != nil || c.Exit == 0 || c.Exit > 255 {
			return fmt.Errorf("invalid exit status %s: must be 1 to 255", m[1])
		}
		return nil
	}
	c.Want = append(c.Want, l)
	return nil
}

// Program returns the first word of the command that is not a variable assignment.
func (c Command) Program() string {
	for _, w := range strings.Fields(c.Text) {
		if !strings.Contains(w, "=") {
			return w
		}
	}
	return ""
}

// Check compares what the command wrote and its exit status with the page.
func (c Command) Check(output string, exit int) error {
	var got []string
	if output != "" {
		got = strings.Split(strings.TrimSuffix(output, "\n"), "\n")
	}
	if err := Match(c.Want, got); err != nil {
		return fmt.Errorf("line %d: $ %s\n%w\noutput:\n%s", c.Line, c.Text, err, output)
	}
	if exit != c.Exit {
		return fmt.Errorf("line %d: $ %s\nexit status %d, want %d; output:\n%s", c.Line, c.Text, exit, c.Exit, output)
	}
	return nil
}

// Match compares lines with those of a page, in which "…" is a wildcard.
func Match(want, got []string) error {
	// far is the furthest line of want that was reached, for the error message.
	far := 0
	var match func(i, j int) bool
	seen := map[[2]int]bool{} // memoizes failed pairs, to keep the search short
	match = func(i, j int) bool {
		far = max(far, i)
		switch {
		case i == len(want):
			return j == len(got)
		case seen[[2]int{i, j}]:
			return false
		}
		ok := false
		if want[i] == "…" {
			ok = match(i+1, j) || j < len(got) && match(i, j+1)
		} else {
			ok = j < len(got) && line(want[i], got[j]) && match(i+1, j+1)
		}
		if !ok {
			seen[[2]int{i, j}] = true
		}
		return ok
	}
	if match(0, 0) {
		return nil
	}
	if far == len(want) {
		return fmt.Errorf("the output has more lines than the page shows")
	}
	return fmt.Errorf("the output does not have the line %q", want[far])
}

func line(want, got string) bool {
	parts := strings.Split(want, "…")
	if len(parts) == 1 {
		return want == got
	}
	for i, p := range parts {
		parts[i] = regexp.QuoteMeta(p)
	}
	return regexp.MustCompile("^" + strings.Join(parts, ".*") + "$").MatchString(got)
}
