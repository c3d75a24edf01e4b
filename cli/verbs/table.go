package verbs

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/term"

	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

// table aligns columns. It does not use text/tabwriter, which counts the bytes of color codes as
// width.
type table struct {
	colors colors
	heads  []string
	right  []bool
	state  []bool
	rows   [][]string
}

func (t *table) head(name string, right, state bool) {
	t.heads = append(t.heads, name)
	t.right = append(t.right, right)
	t.state = append(t.state, state)
}

func (t *table) row(cells ...string) {
	for i := range cells {
		cells[i] = clean(cells[i])
	}
	t.rows = append(t.rows, cells)
}

// widths returns the width of each column.
func (t *table) widths() []int {
	width := make([]int, len(t.heads))
	for i, h := range t.heads {
		width[i] = utf8.RuneCountInString(h)
	}
	for _, r := range t.rows {
		for i, c := range r {
			width[i] = max(width[i], utf8.RuneCountInString(c))
		}
	}
	return width
}

// narrow removes the optional columns, in their order, until the table is at most limit columns wide.
// It reports whether that was enough.
func (t *table) narrow(limit int, optional []string) bool {
	fits := func() bool {
		total := -2
		for _, width := range t.widths() {
			total += width + 2
		}
		return total <= limit
	}
	for _, head := range optional {
		i := slices.Index(t.heads, head)
		if i < 0 || fits() {
			continue
		}
		t.heads, t.right, t.state = slices.Delete(t.heads, i, i+1), slices.Delete(t.right, i, i+1), slices.Delete(t.state, i, i+1)
		for n, row := range t.rows {
			t.rows[n] = slices.Delete(row, i, i+1)
		}
	}
	return fits()
}

// write prints the table with two spaces between columns and no trailing spaces.
func (t *table) write(w io.Writer, indent string) {
	width := t.widths()
	line := func(cells []string, head bool) {
		var b strings.Builder
		b.WriteString(indent)
		for i, c := range cells {
			pad := strings.Repeat(" ", width[i]-utf8.RuneCountInString(c))
			text := c
			switch {
			case head:
				text = t.colors.paint(bold, c)
			case t.state[i]:
				text = t.colors.paint(toneOf(c), c)
			}
			if t.right[i] {
				b.WriteString(pad + text)
			} else {
				b.WriteString(text)
				if i < len(cells)-1 {
					b.WriteString(pad)
				}
			}
			if i < len(cells)-1 {
				b.WriteString("  ")
			}
		}
		fmt.Fprintln(w, b.String())
	}
	line(t.heads, true)
	for _, r := range t.rows {
		line(r, false)
	}
}

// clean keeps control characters in untrusted names, such as those that initiators choose, from
// reaching the user's terminal.
func clean(s string) string { return printable.Line(s) }

// fields prints "name: value" lines with the values aligned.
type fields struct {
	colors colors
	names  []string
	values []string
	state  []bool
}

func (f *fields) add(name, value string, state bool) {
	f.names = append(f.names, name)
	f.values = append(f.values, clean(value))
	f.state = append(f.state, state)
}

func (f *fields) write(w io.Writer) {
	width := 0
	for _, n := range f.names {
		width = max(width, len(n))
	}
	for i, n := range f.names {
		v := f.values[i]
		if f.state[i] {
			v = f.colors.paint(toneOf(v), v)
		}
		fmt.Fprintf(w, "%s:%s %s\n", n, strings.Repeat(" ", width-len(n)), v)
	}
}

// tone is the meaning of a color. A color never conveys anything that the text does not.
type tone string

const (
	none tone = ""
	good tone = "32"
	warn tone = "33"
	bad  tone = "31"
	bold tone = "1"
)

// toneOf returns the tone for the name of a state.
func toneOf(s string) tone {
	switch s {
	case "ok", "online", "up", "ready", "serving", "yes", "leader":
		return good
	case "degraded", "unhealthy", "suspect", "leaving", "joining", "creating", "removing", "orphaned", "unknown", "uninitialised":
		return warn
	case "faulted", "failing", "blocked", "lost", "fenced", "down", "shut", "no-quorum", "no":
		return bad
	}
	return none
}

// colors is true if the output is colored.
type colors bool

func (c colors) paint(t tone, s string) string {
	if !c || t == none || s == "" {
		return s
	}
	return "\x1b[" + string(t) + "m" + s + "\x1b[0m"
}

// colors reports whether output to w is colored. Colors are used only on a terminal
// (https://no-color.org/).
func (a *app) colors(w io.Writer) colors {
	return colors(!a.noColor && a.Env("NO_COLOR") == "" && a.Env("TERM") != "dumb" && isTerminal(w))
}

// isTerminal reports whether v is an open terminal.
func isTerminal(v any) bool {
	f, ok := v.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}
