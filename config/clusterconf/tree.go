package clusterconf

import (
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

// MaxFile and the other limits are a hundred times larger than real files need.
const (
	MaxFile  = 4 << 20 // bytes
	maxDepth = 64
	maxErrs  = 50
)

// Error is a problem at a line of a file.
type Error struct {
	File string
	Line int
	Why  string
}

// Error returns "FILE:LINE: reason".
func (e *Error) Error() string {
	return fmt.Sprintf("%s:%d: %s", e.File, e.Line, printable.Shorten(e.Why))
}

// Attr is an attribute as written in the file.
type Attr struct{ Name, Value string }

// Attrs is a list of attributes in file order.
type Attrs []Attr

// Get returns the value of an attribute.
func (a Attrs) Get(name string) (string, bool) {
	for _, x := range a {
		if x.Name == name {
			return x.Value, true
		}
	}
	return "", false
}

// Map returns all attributes except the named ones.
func (a Attrs) Map(but ...string) map[string]string {
	m := map[string]string{}
	for _, x := range a {
		if !slices.Contains(but, x.Name) {
			m[x.Name] = x.Value
		}
	}
	return m
}

// Element is an XML element with its line number.
type Element struct {
	Name     string
	Line     int
	Attrs    Attrs
	Children []*Element
	Text     string // set only for events (rgmanager's scripts)
}

func (e *Element) attr(name string) string { v, _ := e.Attrs.Get(name); return v }

func (e *Element) all(name string) []*Element {
	var out []*Element
	for _, c := range e.Children {
		if c.Name == name {
			out = append(out, c)
		}
	}
	return out
}

// Decode converts the content of a file from its original encoding to UTF-8.
func Decode(file string, b []byte) (string, error) {
	if len(b) > MaxFile {
		return "", &Error{file, 1, fmt.Sprintf("the file is too large: %d bytes, but the limit is %d", len(b), MaxFile)}
	}
	text, err := textfile.Decode(b)
	if err != nil {
		line := 1
		var te *textfile.Error
		if errors.As(err, &te) {
			line = max(line, te.Line)
		}
		return "", &Error{file, line, err.Error()}
	}

	// If the text is not valid UTF-8, use the encoding from the XML declaration.
	if !utf8.ValidString(text) && singleByteCharset.MatchString(text) {
		var out strings.Builder
		for _, c := range []byte(text) {
			out.WriteRune(rune(c)) // ISO-8859-1 equals the first 256 Unicode code points
		}
		text = out.String()
	}
	return text, nil
}

// singleByteCharset matches a document that declares a single-byte character set.
var singleByteCharset = regexp.MustCompile(`(?i)^\s*<\?xml[^>]*encoding\s*=\s*["'](iso-8859-1|iso-8859-15|latin-?1|windows-1252|cp1252)["']`)

// newDecoder returns an XML decoder for the result of Decode, which has already converted the
// declared encoding.
func newDecoder(text string) *xml.Decoder {
	d := xml.NewDecoder(strings.NewReader(text))
	d.CharsetReader = func(charset string, r io.Reader) (io.Reader, error) {
		switch strings.ToLower(charset) {
		case "utf-8", "utf8", "us-ascii", "ascii", "utf-16", "utf-16le", "utf-16be", "utf-32", "iso-8859-1",
			"iso-8859-15", "latin1", "latin-1",
			"windows-1252", "cp1252":
			return r, nil
		}
		return nil, fmt.Errorf("unsupported encoding %q: save the file as UTF-8", charset)
	}
	return d
}

// parseTree reads the elements of a document.
func parseTree(file string, b []byte) (*Element, error) {
	text, err := Decode(file, b)
	if err != nil {
		return nil, err
	}
	d := newDecoder(text)
	var root *Element
	var stack []*Element
	for {
		// The position before the token is its first line, even for a tag that spans several lines.
		line, _ := d.InputPos()
		t, err := d.Token()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			var se *xml.SyntaxError
			if errors.As(err, &se) {
				return nil, &Error{file, se.Line, textfile.WithCause(se.Msg, text, se.Line)}
			}
			return nil, &Error{file, line, err.Error()}
		}
		switch t := t.(type) {
		case xml.StartElement:
			if len(stack) == maxDepth {
				return nil, &Error{file, line, fmt.Sprintf("elements are nested more than %d levels deep", maxDepth)}
			}
			e := &Element{Name: local(t.Name), Line: line}
			for _, a := range t.Attr {
				n := local(a.Name)
				if _, twice := e.Attrs.Get(n); twice {
					return nil, &Error{file, line, fmt.Sprintf("<%s> has the attribute %s twice", e.Name, n)}
				}
				e.Attrs = append(e.Attrs, Attr{n, a.Value})
			}
			switch {
			case len(stack) > 0:
				p := stack[len(stack)-1]
				p.Children = append(p.Children, e)
			case root == nil:
				root = e
			default:
				return nil, &Error{file, line, "the file has more than one root element"}
			}
			stack = append(stack, e)
		case xml.EndElement:
			stack = stack[:len(stack)-1]
		case xml.CharData:
			s := strings.TrimSpace(string(t))
			if s == "" {
				continue
			}
			if len(stack) == 0 {
				return nil, &Error{file, line, "text outside of an element"} // the text could be a secret
			}
			e := stack[len(stack)-1]
			if e.Name != "event" {
				return nil, &Error{file, line, fmt.Sprintf("unexpected text in <%s>", e.Name)}
			}
			e.Text += s
		}
	}
	if root == nil {
		return nil, &Error{file, 1, "the file contains no XML element"}
	}
	return root, nil
}

func local(n xml.Name) string {
	if n.Space != "" {
		return n.Space + ":" + n.Local
	}
	return n.Local
}

// encode writes an element and its descendants. Attribute values are escaped so that parsing
// restores them exactly, including white space.
func (e *Element) encode(b *strings.Builder, depth int) {
	ind := strings.Repeat("  ", depth)
	b.WriteString(ind + "<" + e.Name)
	for _, a := range e.Attrs {
		b.WriteString(" " + a.Name + `="`)
		_ = xml.EscapeText(b, []byte(a.Value)) // a Builder does not fail
		b.WriteString(`"`)
	}
	switch {
	case e.Text != "":
		b.WriteString(">")
		_ = xml.EscapeText(b, []byte(e.Text))
		b.WriteString("</" + e.Name + ">\n")
	case len(e.Children) == 0:
		b.WriteString("/>\n")
	default:
		b.WriteString(">\n")
		for _, c := range e.Children {
			c.encode(b, depth+1)
		}
		b.WriteString(ind + "</" + e.Name + ">\n")
	}
}

// NotXML reports whether b is not well-formed XML. It returns false for valid XML that is not a
// cluster.conf.
func NotXML(b []byte) bool {
	text, err := Decode("", b)
	if err != nil {
		return true
	}
	d := newDecoder(text)
	d.CharsetReader = func(_ string, r io.Reader) (io.Reader, error) { return r, nil }
	for elements := 0; ; {
		t, err := d.Token()
		if errors.Is(err, io.EOF) {
			return elements == 0
		}
		if err != nil {
			return true
		}
		if _, ok := t.(xml.StartElement); ok {
			elements++
		}
	}
}
