package verbs

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode"

	"go.yaml.in/yaml/v3"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

// view describes how one kind of object is printed.
type view[T any] struct {
	kind string         // document kind, such as "Volume"
	name func(T) string // for -o name
	cols []col[T]
	more func(w io.Writer, a *app, v T) // prints extra output after the fields in show
}

// col is a column of the table, and a field of show.
type col[T any] struct {
	head  string
	wide  bool // only with -o wide and in show
	right bool // right-aligned, for numbers
	state bool // colored according to its value
	cell  func(T) string
}

// printList prints a list in the requested output format.
func printList[T any](a *app, l api.List[T], v view[T]) error {
	switch a.format {
	case "json", "yaml":
		l.APIVersion = api.Version
		if l.Kind == "" {
			l.Kind = v.kind + "List"
		}
		if l.Items == nil {
			l.Items = []T{}
		}
		return a.writeDoc(a.Out, l)
	case "name":
		for _, it := range l.Items {
			fmt.Fprintln(a.Out, clean(v.name(it)))
		}
		a.noteNextPage(len(l.Items), l.Total, l.Next)
		return nil
	}
	if l.Stale {
		fmt.Fprintln(a.Err, "note:", staleNote("this node", l.Index))
	}
	if len(l.Items) == 0 {
		if l.Stale {
			fmt.Fprintf(a.Err, "this node knows of no %s, but the cluster may have some\n", pluralKind(v.kind))
			return nil
		}
		if a.list.Filter != "" || a.list.After != "" {
			fmt.Fprintf(a.Err, "no matching %s\n", pluralKind(v.kind))
			return nil
		}
		fmt.Fprintf(a.Err, "no %s\n", pluralKind(v.kind))
		return nil
	}
	tableOf(a, l.Items, v).write(a.Out, "")
	a.noteNextPage(len(l.Items), l.Total, l.Next)
	return nil
}

// staleNote explains a response that a node has computed from its own state at a Raft index,
// because it cannot reach a leader.
func staleNote(node string, index uint64) string {
	if index == 0 {
		return "there is no quorum, and " + node + " has had none since it started; " +
			"it lists the cluster's nodes and volumes when quorum returns"
	}
	return fmt.Sprintf("there is no quorum; this is the last state that %s knows (Raft index %d), "+
		"and it may be out of date", node, index)
}

// pluralKind converts a document kind to plural words, for example "FenceDevice" to "fence
// devices".
func pluralKind(kind string) string {
	var words []string
	begin := 0
	for i := 1; i <= len(kind); i++ {
		upper := func(i int) bool { return unicode.IsUpper(rune(kind[i])) }
		if i < len(kind) && (!upper(i) || upper(i-1) && (i+1 == len(kind) || upper(i+1))) {
			continue // inside a word or an acronym such as LUN
		}
		w := kind[begin:i]
		if w != strings.ToUpper(w) {
			w = strings.ToLower(w)
		}
		words, begin = append(words, w), i
	}
	return strings.TrimSuffix(strings.Join(words, " "), "s") + "s"
}

func tableOf[T any](a *app, items []T, v view[T]) *table {
	t := &table{colors: a.colors(a.Out)}
	for _, c := range v.cols {
		if !c.wide || a.format == "wide" {
			t.head(c.head, c.right, c.state)
		}
	}
	for _, it := range items {
		var row []string
		for _, c := range v.cols {
			if !c.wide || a.format == "wide" {
				row = append(row, c.cell(it))
			}
		}
		t.row(row...)
	}
	return t
}

// printOne prints one object, with one field per line.
func printOne[T any](a *app, it T, v view[T]) error {
	switch a.format {
	case "json", "yaml":
		return a.writeObject(a.Out, v.kind, it)
	case "name":
		fmt.Fprintln(a.Out, clean(v.name(it)))
		return nil
	}
	var f fields
	f.colors = a.colors(a.Out)
	for _, c := range v.cols {
		f.add(strings.ToLower(c.head), c.cell(it), c.state)
	}
	f.write(a.Out)
	if v.more != nil {
		v.more(a.Out, a, it)
	}
	return nil
}

// printDone prints the response to a change. Unless JSON or YAML was requested, the output contains
// no data, so it counts as progress and goes to stderr.
func (a *app) printDone(d api.Done, text string) error {
	if a.format == "json" || a.format == "yaml" {
		d.APIVersion = api.Version
		return a.writeDoc(a.Out, d)
	}
	if d.Message != "" {
		text = d.Message
	}
	fmt.Fprintln(a.Err, text)
	return nil
}

// warn prints a warning about a change. It prints nothing for JSON and YAML output, where the
// warning is a field of the document.
func (a *app) warn(text string) {
	if text != "" && a.format != "json" && a.format != "yaml" {
		fmt.Fprintln(a.Err, "warning: "+clean(text))
	}
}

// writeDoc writes v in the document format that -o selects.
func (a *app) writeDoc(w io.Writer, v any) error {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return fmt.Errorf("encode %T: %w", v, err)
	}
	return a.writeJSON(w, b)
}

// writeObject is like writeDoc, but for an object that has no apiVersion field of its own.
func (a *app) writeObject(w io.Writer, kind string, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode %s: %w", kind, err)
	}
	head := fmt.Sprintf("{%q:%q,%q:%q", "apiVersion", api.Version, "kind", kind)
	if rest := bytes.TrimPrefix(b, []byte("{")); len(rest) > 1 {
		head += ","
	}
	b = append([]byte(head), bytes.TrimPrefix(b, []byte("{"))...)
	var out bytes.Buffer
	if err := json.Indent(&out, b, "", "  "); err != nil {
		return fmt.Errorf("encode %s: %w", kind, err)
	}
	return a.writeJSON(w, out.Bytes())
}

func (a *app) writeJSON(w io.Writer, b []byte) error {
	if a.outcome != nil {
		var err error
		if b, err = a.outcome.addTo(b); err != nil {
			return err
		}
	}
	if a.format == "yaml" {
		y, err := jsonToYAML(b)
		if err != nil {
			return err
		}
		_, err = w.Write(y)
		return err
	}
	_, err := w.Write(append(printable.JSON(b), '\n'))
	return err
}

// jsonToYAML converts a JSON document to YAML and preserves its names, order and values, so that
// the two formats never differ. The YAML encoder alone would write durations as text.
func jsonToYAML(b []byte) ([]byte, error) {
	var n yaml.Node
	if err := yaml.Unmarshal(b, &n); err != nil {
		return nil, fmt.Errorf("convert to yaml: %w", err)
	}
	plain(&n)
	var out bytes.Buffer
	e := yaml.NewEncoder(&out)
	e.SetIndent(2)
	if err := e.Encode(&n); err != nil {
		return nil, fmt.Errorf("convert to yaml: %w", err)
	}
	return printable.YAML(out.Bytes()), e.Close()
}

func plain(n *yaml.Node) {
	// An empty list or map has no block form.
	if len(n.Content) > 0 || n.Kind == yaml.ScalarNode {
		n.Style = 0
	}
	if n.Kind == yaml.ScalarNode && printable.Text(n.Value) != n.Value {
		n.Style = yaml.DoubleQuotedStyle // this style can escape unprintable characters
	}
	for _, c := range n.Content {
		plain(c)
	}
}

// when formats a time for display. It uses UTC, because tables are read on several hosts.
func when(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.UTC().Format("2006-01-02 15:04:05Z")
}

// ago formats the time that has passed since t.
func (a *app) ago(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return span(a.Now().Sub(t))
}

// span formats a duration with its two largest units.
func span(d time.Duration) string {
	sign := ""
	if d < 0 {
		sign, d = "-", -d
	}
	day := 24 * time.Hour
	switch {
	case d < time.Second:
		return fmt.Sprintf("%s%dms", sign, d.Milliseconds())
	case d < 10*time.Second:
		return fmt.Sprintf("%s%.1fs", sign, d.Seconds())
	case d < time.Minute:
		return fmt.Sprintf("%s%ds", sign, d/time.Second)
	case d < time.Hour:
		return fmt.Sprintf("%s%dm%02ds", sign, d/time.Minute, d%time.Minute/time.Second)
	case d < day:
		return fmt.Sprintf("%s%dh%02dm", sign, d/time.Hour, d%time.Hour/time.Minute)
	}
	return fmt.Sprintf("%s%dd%02dh", sign, d/day, d%day/time.Hour)
}

// join formats a list for a table cell.
func join(s []string) string { return dash(strings.Join(s, ",")) }

func dash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}
