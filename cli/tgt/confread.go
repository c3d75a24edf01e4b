package tgt

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"unicode"

	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

// entry is a configuration directive: either "key value" or a block of directives.
type entry struct {
	key, value string
	file       string
	line       int
	block      bool
	sub        []*entry
}

func (e *entry) errorf(format string, a ...any) error {
	return fmt.Errorf("%s:%d: %s", e.file, e.line, printable.Shorten(fmt.Sprintf(format, a...)))
}

// files holds the filesystem operations that the parser uses.
type files struct {
	read func(path string) ([]byte, error)
	stat func(path string) (fs.FileInfo, error)
	glob func(pattern string) ([]string, error)
}

var disk = files{readFile, os.Stat, filepath.Glob}

func readFile(path string) ([]byte, error) { return textfile.ReadFile(path, maxFile) }

// text reads and decodes a text file. An encoding error includes the file name and, if known, the
// line.
func (f files) text(path string) (string, error) {
	b, err := f.read(path)
	if pe := (*fs.PathError)(nil); errors.As(err, &pe) && pe.Op == "read" {
		return "", err // the error already names the file
	}
	if err != nil {
		return "", fmt.Errorf("read %s: %w", path, err)
	}
	text, err := textfile.Decode(b)
	var te *textfile.Error
	if errors.As(err, &te) {
		return "", (&entry{file: path, line: max(te.Line, 1)}).errorf("%s", te.Why)
	}
	return text, err
}

// Size limits, so that a mistake in an include cannot exhaust memory.
const (
	maxFile    = 16 << 20 // bytes
	maxInclude = 16
	maxPattern = 4096 // bytes in the name or pattern of an include
	maxEntries = 100000
)

// parser parses targets.conf the way Config::General does for tgt-admin. It supports:
//   - lines of the form "key value" or "key = value"
//   - blocks from "<key value>" to "</key>"
//   - comments after # and between /* and */
//   - line continuation with a trailing backslash
//   - "include" of files, glob patterns and directories
type parser struct {
	fs     files
	home   string // directory of the top-level file
	count  int
	loaded map[string]bool
	notes  []string
}

// readConf parses a file, or every file in a directory. The notes describe what was ignored.
func readConf(fs files, path string) (entries []*entry, notes []string, err error) {
	p := &parser{fs: fs, home: filepath.Dir(path), loaded: map[string]bool{}}
	root := &entry{block: true, file: path}
	all := []string{path}
	if p.isDir(path) {
		p.home = path
		all = p.filesIn(path)
	}
	for _, f := range all {
		if err := p.file(f, root, 0); err != nil {
			return nil, nil, err
		}
	}
	return root.sub, p.notes, nil
}

func (p *parser) note(e *entry, format string, a ...any) {
	p.notes = append(p.notes, e.errorf(format, a...).Error())
}

func (p *parser) file(path string, into *entry, depth int) error {
	abs, err := filepath.Abs(path)
	if err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	p.loaded[abs] = true
	text, err := p.fs.text(path)
	if err != nil {
		return err
	}

	open := []*entry{into}
	l := &lines{file: path, text: strings.Split(text, "\n")}
	for {
		line, e, err := l.next()
		if err != nil {
			return err
		}
		if e == nil {
			break
		}
		if p.count++; p.count > maxEntries {
			return e.errorf("more than %d directives", maxEntries)
		}
		if open, err = p.directive(line, e, open, depth); err != nil {
			return err
		}
	}
	if l.comment > 0 {
		p.note(&entry{file: path, line: l.comment}, "this comment is not closed: the rest of the file is ignored")
	}
	if len(open) > 1 {
		e := open[len(open)-1]
		return e.errorf("<%s %s> is not closed", e.key, e.value)
	}
	return nil
}

// directive adds a line to the enclosing block. open lists the open blocks, outermost first, and
// the updated list is returned.
func (p *parser) directive(line string, e *entry, open []*entry, depth int) ([]*entry, error) {
	top := open[len(open)-1]
	switch {
	case strings.HasPrefix(line, "</"):
		name, ok := strings.CutSuffix(line[2:], ">")
		name = strings.TrimSpace(name)
		if !ok || len(open) == 1 || !closes(name, top.key) {
			if len(open) > 1 {
				return nil, e.errorf("unexpected closing tag %q: <%s> from line %d is still open", line, top.key, top.line)
			}
			return nil, e.errorf("unexpected closing tag %q: no block is open", line)
		}
		return open[:len(open)-1], nil

	case strings.HasPrefix(line, "<"):
		inner, ok := strings.CutSuffix(line[1:], ">")
		if !ok {
			return nil, e.errorf("%q: the closing > is missing", line)
		}
		inner, empty := strings.CutSuffix(inner, "/")
		if e.key, e.value = keyValue(inner); e.key == "" {
			return nil, e.errorf("the block has no name")
		}
		if len(open) > 3 {
			return nil, e.errorf("blocks are nested too deeply")
		}
		e.block = true
		top.sub = append(top.sub, e)
		if empty {
			return open, nil
		}
		return append(open, e), nil
	}

	e.key, e.value = keyValue(line)
	if strings.HasPrefix(e.value, "<<") {
		return nil, e.errorf("%s: here-documents (<<) are not supported: write the value on one line", e.key)
	}
	switch strings.ToLower(e.key) {
	case "include", "includeoptional":
		return open, p.include(e, top, depth)
	}
	top.sub = append(top.sub, e)
	return open, nil
}

// closes reports whether a closing tag with the given name ends block. The original tool ignores
// the names of closing tags. Only one such mistake changes the meaning of a file, an unclosed
// backing store block, so only a mix-up of target and store is rejected.
func closes(name, block string) bool {
	isTarget := func(s string) bool { return strings.EqualFold(s, "target") }
	isStore := func(s string) bool { return strings.HasSuffix(strings.ToLower(s), "-store") }
	return !isTarget(name) && !isStore(name) || isTarget(name) == isTarget(block)
}

// include parses the files that an include directive names. Like the original tool, it looks up a
// relative name in the working directory and in the directory of the top-level file. It then also
// tries the directory of the including file.
func (p *parser) include(e, into *entry, depth int) error {
	want := strings.Trim(e.value, `'"`)
	if want == "" {
		p.note(e, "%s has no file name and is ignored", e.key)
		return nil
	}
	if len(want) > maxPattern {
		return e.errorf("include %.80s…: the name is longer than %d bytes", want, maxPattern)
	}
	if depth+1 > maxInclude {
		return e.errorf("include %s: includes are nested more than %d levels deep", want, maxInclude)
	}

	places := []string{want}
	if !filepath.IsAbs(want) {
		places = append(places, filepath.Join(p.home, want), filepath.Join(filepath.Dir(e.file), want))
	}
	found, err := []string(nil), error(nil)
	for _, place := range places {
		if found, err = p.find(place); err != nil {
			return e.errorf("include %s: %v", want, err)
		}
		if found != nil {
			break
		}
	}
	if found == nil && !isPattern(want) && strings.EqualFold(e.key, "include") {
		return e.errorf("include %s: file not found", want)
	}

	for _, f := range found {
		abs, err := filepath.Abs(f)
		if err != nil {
			return e.errorf("include %s: %v", want, err)
		}
		if p.loaded[abs] {
			p.note(e, "%s was already read and is not included again", f)
			continue
		}
		if err := p.file(f, into, depth+1); err != nil {
			return err
		}
	}
	return nil
}

func isPattern(s string) bool { return strings.ContainsAny(s, `*?[{\`) }

func (p *parser) isDir(path string) bool {
	st, err := p.fs.stat(path)
	return err == nil && st.IsDir()
}

// find returns the files that a file name, pattern or directory refers to, or nil if there are
// none.
func (p *parser) find(name string) ([]string, error) {
	if !isPattern(name) {
		switch _, err := p.fs.stat(name); {
		case errors.Is(err, fs.ErrNotExist):
			return nil, nil
		case err != nil:
			return nil, err
		case p.isDir(name):
			return p.filesIn(name), nil
		}
		return []string{name}, nil
	}

	var out []string
	for _, pattern := range braces(name) {
		hits, err := p.fs.glob(strings.ReplaceAll(pattern, "[!", "[^"))
		if err != nil {
			return nil, err
		}
		slices.Sort(hits)
		for _, h := range hits {
			if st, err := p.fs.stat(h); err == nil && st.Mode().IsRegular() && !hides(h, pattern) {
				out = append(out, h)
			}
		}
	}
	return out, nil
}

// filesIn returns the regular files in a directory, including hidden ones, sorted by name.
func (p *parser) filesIn(dir string) []string {
	quoted := strings.NewReplacer(`\`, `\\`, "*", `\*`, "?", `\?`, "[", `\[`).Replace(dir)
	hits, _ := p.fs.glob(filepath.Join(quoted, "*")) // the pattern is always valid
	hits = slices.DeleteFunc(hits, func(h string) bool {
		st, err := p.fs.stat(h)
		return err != nil || !st.Mode().IsRegular()
	})
	slices.Sort(hits)
	return hits
}

// hides reports whether a wildcard in pattern matched the leading dot of a hidden name in path. A
// shell would not match such a path.
func hides(path, pattern string) bool {
	names, wants := strings.Split(path, "/"), strings.Split(pattern, "/")
	for i := range min(len(names), len(wants)) {
		name, want := names[len(names)-1-i], wants[len(wants)-1-i]
		if strings.HasPrefix(name, ".") && !strings.HasPrefix(want, ".") {
			return true
		}
	}
	return false
}

// braces expands {a,b} as a shell does.
func braces(s string) []string {
	open := strings.IndexByte(s, '{')
	if open < 0 {
		return []string{s}
	}
	depth, from := 0, open+1
	var parts []string
	for i := open; i < len(s); i++ {
		switch {
		case s[i] == '{':
			depth++
		case s[i] == ',' && depth == 1:
			parts, from = append(parts, s[from:i]), i+1
		case s[i] == '}':
			if depth--; depth > 0 {
				continue
			}
			var out []string
			for _, part := range append(parts, s[from:i]) {
				if out = append(out, braces(s[:open]+part+s[i+1:])...); len(out) > maxEntries {
					return out[:maxEntries]
				}
			}
			return out
		}
	}
	return []string{s}
}

// lines iterates over the lines of a file, with comments removed and continuation lines joined.
type lines struct {
	file string
	text []string
	at   int // index of the next line
	// comment is the line on which the currently open multiline comment began, or 0 if none is
	// open.
	comment int
}

// next returns the next nonempty line and an entry with its position. The entry is nil at the end
// of the file.
func (l *lines) next() (string, *entry, error) {
	joined := ""
	var e *entry
	for l.at < len(l.text) {
		raw := l.text[l.at]
		l.at++
		here := &entry{file: l.file, line: l.at}
		line, err := l.uncomment(raw, here)
		if err != nil {
			return "", nil, err
		}
		if l.comment > 0 && line == "" {
			continue
		}
		if e == nil {
			e = here
		}

		body := strings.TrimRight(line, `\`)
		more := (len(line)-len(body))%2 == 1
		if more {
			line = line[:len(line)-1]
		} else if b := strings.TrimSpace(line); strings.HasSuffix(b, `\`) && !strings.HasSuffix(b, `\\`) {
			return "", nil, here.errorf("the backslash does not continue the line, " +
				"because whitespace or a comment follows it: remove everything after the backslash")
		}
		joined = join(joined, line)
		if more && l.at < len(l.text) {
			continue
		}
		if joined = strings.TrimSpace(joined); joined != "" {
			return joined, e, nil
		}
		e = nil
	}
	return "", nil, nil
}

// join appends a continuation line to part. Leading white space is dropped, unless part is a bare
// directive name, which needs a space before its value.
func join(part, line string) string {
	next := strings.TrimLeftFunc(line, unicode.IsSpace)
	if next != line && known(strings.TrimSpace(part)) {
		part += " "
	}
	return part + next
}

// uncomment removes the comments from a line.
func (l *lines) uncomment(s string, here *entry) (string, error) {
	isInclude := strings.HasPrefix(strings.ToLower(strings.TrimSpace(s)), "include")
	if l.comment > 0 {
		// If a nested comment starts on this line, the */ closes only the nested comment.
		end, begin := strings.Index(s, "*/"), strings.Index(s, "/*")
		if end < 0 || begin >= 0 && begin < end {
			return "", nil
		}
		l.comment, s = 0, s[end+2:]
	}

	// An include pattern may also contain /*, but not at the start of a word.
	for from := 0; ; {
		i := strings.Index(s[from:], "/*")
		if i < 0 {
			break
		}
		i += from
		word := strings.TrimSpace(s[:i]) == "" || unicode.IsSpace(rune(s[i-1]))
		if isInclude && !word || unhash(s[:i]) != s[:i] {
			from = i + 2
			continue
		}
		end := strings.LastIndex(s, "*/")
		switch {
		case end >= i+2:
			s = s[:i] + " " + s[end+2:]
		case strings.TrimSpace(s[:i]) == "":
			l.comment = here.line
			return "", nil
		case word:
			return "", here.errorf("a comment that starts after a directive must be closed with */ on the same line")
		default:
			from = i + 2
		}
	}
	return unhash(s), nil
}

// unhash truncates a line at the first # that is neither escaped nor inside a quoted word.
func unhash(s string) string {
	quoted := false
	for i := 0; i < len(s); i++ {
		switch s[i] {
		case '\\':
			if i+1 < len(s) && s[i+1] == '#' {
				i++
			}
		case '"':
			begins := i == 0 || s[i-1] == ' ' || s[i-1] == '\t' || s[i-1] == '='
			quoted = !quoted && begins && strings.Contains(s[i+1:], `"`)
		case '#':
			if !quoted {
				return s[:i]
			}
		}
	}
	return s
}

// keyValue splits a directive into key and value, which are separated by white space, = or both.
func keyValue(s string) (key, value string) {
	s = strings.TrimSpace(s)
	i := strings.IndexFunc(s, func(r rune) bool { return r == '=' || unicode.IsSpace(r) })
	if i < 0 {
		return s, ""
	}
	key, value = s[:i], strings.TrimSpace(s[i:])
	value = strings.TrimSpace(strings.TrimPrefix(value, "="))
	if len(value) >= 2 && value[0] == '"' && value[len(value)-1] == '"' {
		value = value[1 : len(value)-1]
	}
	return key, unescape.Replace(value)
}

var (
	unescape = strings.NewReplacer(`\\`, `\`, `\#`, `#`, `\"`, `"`, `\$`, `$`)
	escape   = strings.NewReplacer(`\`, `\\`, `#`, `\#`, `"`, `\"`, `$`, `\$`)
)
