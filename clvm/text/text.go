// Package text parses and prints LVM2's text format. Metadata, backups and configuration files
// share one syntax:
//
//	name = VALUE     a number, a word, "text", 'text' or [VALUE, …]
//	name { … }       a section
//	# …              a comment, to the end of the line
//
// Settings that Blockhouse does not know stay in their place in the tree and are written back.
package text

import (
	"fmt"
	"strconv"
	"strings"
)

// Kind is the type of a value.
type Kind uint8

// The value types.
const (
	None Kind = iota // a section
	Int
	Float // Str holds the original text
	String
	List
)

// Value is the right-hand side of an assignment.
type Value struct {
	Kind Kind
	Int  int64
	Str  string
	List []Value
}

// Node is a setting, or a section if the kind of its value is None.
type Node struct {
	Name  string
	Value Value
	Nodes Section
}

// Section is the content between braces, or of a whole file.
type Section []Node

// Number returns an integer value.
func Number[N ~int | ~int64 | ~uint32 | ~uint64](n N) Value { return Value{Kind: Int, Int: int64(n)} }

// Text returns a string value.
func Text(s string) Value { return Value{Kind: String, Str: s} }

// Texts returns a list of strings.
func Texts(l []string) Value {
	v := Value{Kind: List}
	for _, s := range l {
		v.List = append(v.List, Text(s))
	}
	return v
}

// Error is a syntax error with its line number.
type Error struct {
	Line int
	Why  string
}

func (e *Error) Error() string { return fmt.Sprintf("line %d: %s", e.Line, e.Why) }

// Find returns the first node with the given name, or nil.
func (s Section) Find(name string) *Node {
	for i := range s {
		if s[i].Name == name {
			return &s[i]
		}
	}
	return nil
}

// Get looks up a path such as devices/filter, whether it was written with sections or with slashes.
// The last occurrence wins.
func (s Section) Get(path string) (Value, bool) {
	first, rest, deep := strings.Cut(path, "/")
	for i := len(s) - 1; i >= 0; i-- {
		switch n := &s[i]; {
		case n.Name == path && n.Value.Kind != None:
			return n.Value, true
		case deep && n.Name == first && n.Value.Kind == None:
			if v, ok := n.Nodes.Get(rest); ok {
				return v, true
			}
		}
	}
	return Value{}, false
}

// Parse parses a text. Any error is an *Error.
func Parse(s string) (Section, error) {
	p := parser{s: s, line: 1}
	out, err := p.section(0)
	if err != nil {
		return nil, err
	}
	return out, nil
}

// maxDepth limits the nesting of sections and lists, because the parser is recursive.
const maxDepth = 32

type parser struct {
	s    string
	at   int
	line int
}

func (p *parser) fail(format string, a ...any) error {
	return &Error{p.line, fmt.Sprintf(format, a...)}
}

// next skips white space and comments and returns the next byte, or 0 at the end.
func (p *parser) next() byte {
	for ; p.at < len(p.s); p.at++ {
		switch c := p.s[p.at]; {
		case c == '\n':
			p.line++
		case c == ' ', c == '\t', c == '\r':
		case c == '#':
			n := strings.IndexByte(p.s[p.at:], '\n')
			if n < 0 {
				p.at = len(p.s)
				return 0
			}
			p.at += n - 1
		case c == 0: // a zero byte terminates an on-disk text
			p.at = len(p.s)
			return 0
		default:
			return c
		}
	}
	return 0
}

func (p *parser) section(depth int) (Section, error) {
	if depth > maxDepth {
		return nil, p.fail("sections are nested more than %d levels deep", maxDepth)
	}
	var out Section
	for {
		c := p.next()
		switch {
		case c == 0 && depth > 0:
			return nil, p.fail("unterminated section: missing }")
		case c == 0:
			return out, nil
		case c == '}' && depth > 0:
			p.at++
			return out, nil
		}
		name, err := p.name(c)
		if err != nil {
			return nil, err
		}
		n := Node{Name: name}
		switch p.next() {
		case '=':
			p.at++
			n.Value, err = p.value(0)
		case '{':
			p.at++
			n.Nodes, err = p.section(depth + 1)
		default:
			err = p.fail("expected = or { after %q", name)
		}
		if err != nil {
			return nil, err
		}
		out = append(out, n)
	}
}

// enders are the bytes that end an unquoted name.
const enders = " \t\r\n\x00={}[],#\"'"

var endsName = func() (t [256]bool) {
	for i := range len(enders) {
		t[enders[i]] = true
	}
	return t
}()

func (p *parser) name(c byte) (string, error) {
	if c == '"' || c == '\'' {
		v, err := p.quoted(c)
		return v.Str, err
	}
	from := p.at
	for p.at < len(p.s) && !endsName[p.s[p.at]] {
		p.at++
	}
	if p.at == from {
		return "", p.fail("expected a name, found %q", c)
	}
	return p.s[from:p.at], nil
}

func (p *parser) value(depth int) (Value, error) {
	switch c := p.next(); {
	case c == '[' && depth < maxDepth:
		p.at++
		return p.list(depth + 1)
	case c == '"', c == '\'':
		return p.quoted(c)
	case c >= '0' && c <= '9', c == '-', c == '+', c == '.':
		return p.number()
	case c == 0:
		return Value{}, p.fail("expected a value, found the end of the text")
	case endsName[c] || c < ' ' || c >= 0x7f:
		return Value{}, p.fail("expected a value, found %q", c)
	default:
		word, err := p.name(c)
		return Text(word), err
	}
}

func (p *parser) list(depth int) (Value, error) {
	out := Value{Kind: List}
	for {
		if p.next() == ']' {
			p.at++
			return out, nil
		}
		v, err := p.value(depth)
		if err != nil {
			return Value{}, err
		}
		out.List = append(out.List, v)
		switch p.next() {
		case ',':
			p.at++
		case ']', '"', '\'': // lvm2 does not need a comma before a string
		default:
			return Value{}, p.fail("unterminated list: missing ]")
		}
	}
}

// quoted reads a quoted string. A backslash escapes the next byte only between double quotes.
func (p *parser) quoted(quote byte) (Value, error) {
	p.at++
	from, line := p.at, p.line
	escaped := false
	for ; p.at < len(p.s) && p.s[p.at] != quote; p.at++ {
		if p.s[p.at] == '\\' && quote == '"' && p.at+1 < len(p.s) {
			escaped = true
			p.at++
		}
		if p.s[p.at] == '\n' {
			p.line++
		}
	}
	if p.at >= len(p.s) {
		return Value{}, &Error{line, "unterminated string: missing closing quotation mark"}
	}
	s := p.s[from:p.at]
	p.at++
	if escaped {
		s = unescape(s)
	}
	return Value{Kind: String, Str: s}, nil
}

func unescape(s string) string {
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		if s[i] == '\\' {
			i++
		}
		b.WriteByte(s[i])
	}
	return b.String()
}

func (p *parser) number() (Value, error) {
	from := p.at
	for p.at < len(p.s) && (p.s[p.at] >= '0' && p.s[p.at] <= '9' || strings.IndexByte("+-.", p.s[p.at]) >= 0) {
		p.at++
	}
	s := p.s[from:p.at]
	if n, err := strconv.ParseInt(s, 0, 64); err == nil { // a leading zero means octal, as in umask = 077
		return Value{Kind: Int, Int: n}, nil
	}
	if _, err := strconv.ParseFloat(s, 64); err != nil || !strings.Contains(s, ".") {
		return Value{}, p.fail("invalid number %q", s)
	}
	return Value{Kind: Float, Str: s}, nil
}

// Print formats a section as on-disk metadata. If indent is true, it indents each level by one tab
// for human readers.
func Print(s Section, indent bool) []byte {
	w := printer{indent: indent, b: make([]byte, 0, 4096)}
	w.section(s, 0)
	return w.b
}

type printer struct {
	b      []byte
	indent bool
}

func (w *printer) tabs(depth int) {
	if w.indent {
		for range depth {
			w.b = append(w.b, '\t')
		}
	}
}

func (w *printer) section(s Section, depth int) {
	for i := range s {
		n := &s[i]
		if n.Value.Kind == None {
			if i > 0 {
				w.b = append(w.b, '\n')
			}
			w.tabs(depth)
			w.name(n.Name)
			w.b = append(w.b, " {\n"...)
			w.section(n.Nodes, depth+1)
			w.tabs(depth)
			w.b = append(w.b, "}\n"...)
			continue
		}
		w.tabs(depth)
		w.name(n.Name)
		w.b = append(w.b, " = "...)
		w.value(&n.Value)
		w.b = append(w.b, '\n')
	}
}

func (w *printer) name(s string) {
	if s == "" || strings.ContainsAny(s, enders) {
		w.quoted(s)
		return
	}
	w.b = append(w.b, s...)
}

func (w *printer) value(v *Value) {
	switch v.Kind {
	case Int:
		w.b = strconv.AppendInt(w.b, v.Int, 10)
	case Float:
		w.b = append(w.b, v.Str...)
	case String:
		w.quoted(v.Str)
	case List:
		w.b = append(w.b, '[')
		for i := range v.List {
			if i > 0 {
				w.b = append(w.b, ", "...)
			}
			w.value(&v.List[i])
		}
		w.b = append(w.b, ']')
	}
}

func (w *printer) quoted(s string) {
	w.b = append(w.b, '"')
	for i := range len(s) {
		if s[i] == '"' || s[i] == '\\' {
			w.b = append(w.b, '\\')
		}
		w.b = append(w.b, s[i])
	}
	w.b = append(w.b, '"')
}
