package disks

import (
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// nameFilter applies devices/scan, devices/global_filter and devices/filter to the names of a
// device.
type nameFilter struct {
	lists map[string][]pattern // lists holds the patterns of each setting.
	// aliases holds the other names of each device.
	aliases map[string][]string
	scan    []string // scan lists the directories of devices/scan, unless it is the default.
	lenient bool     // see Search.Lenient
}

type pattern struct {
	accept bool
	// matchesInGo interprets the pattern in Go's regexp syntax, if it is valid there.
	matches, matchesInGo func(string) bool
}

var filterKeys = []string{"devices/global_filter", "devices/filter"}

func (s *Search) nameFilter() (*nameFilter, error) {
	f := &nameFilter{lists: map[string][]pattern{}, aliases: map[string][]string{}, lenient: s.Lenient}
	for _, key := range filterKeys {
		for _, text := range s.Conf.Strings(key) {
			p, err := parsePattern(text)
			if err != nil {
				return nil, fmt.Errorf("lvm.conf: %s: %w", key, err)
			}
			f.lists[key] = append(f.lists[key], p)
		}
	}
	dirs := []string{s.dev()}
	if scan := s.Conf.Strings("devices/scan"); !slices.ContainsFunc(scan,
		func(d string) bool { return filepath.Clean(d) == "/dev" }) {
		f.scan, dirs = scan, append(dirs, scan...)
	}
	if len(f.lists) > 0 || f.scan != nil {
		f.aliases = symlinksIn(dirs)
	}
	return f, nil
}

// rejects returns the setting that excludes a device, or "". The first pattern that matches a name
// decides for that name. A list rejects a device if it rejects one of the device's names and
// accepts none.
func (f *nameFilter) rejects(path string) string {
	names := append([]string{path}, f.aliases[path]...)
	if f.lenient && !slices.ContainsFunc(filterKeys, func(key string) bool { return rejected(f.lists[key], names, true) }) {
		return ""
	}
	if f.scan != nil {
		names = slices.DeleteFunc(names, func(name string) bool {
			return !slices.ContainsFunc(f.scan,
				func(dir string) bool { return strings.HasPrefix(name, filepath.Clean(dir)+"/") })
		})
		if len(names) == 0 {
			return "devices/scan"
		}
	}
	for _, key := range filterKeys {
		if rejected(f.lists[key], names, false) {
			return key
		}
	}
	return ""
}

func rejected(patterns []pattern, names []string, goDialect bool) (rejects bool) {
	for _, name := range names {
		i := slices.IndexFunc(patterns, func(p pattern) bool {
			return goDialect && p.matchesInGo(name) || !goDialect && p.matches(name)
		})
		if i >= 0 && patterns[i].accept {
			return false
		}
		rejects = rejects || i >= 0
	}
	return rejects
}

var foreignSyntax = regexp.MustCompile(`\\[dDwWsSb]|\[:\w+:\]|\{\d+(,\d*)?\}`)

// FilterWarnings returns a message for each pattern that uses syntax which lvm2 takes literally.
func (s *Search) FilterWarnings() (warnings []string) {
	for _, key := range filterKeys {
		for _, text := range s.Conf.Strings(key) {
			if found := foreignSyntax.FindString(text); found != "" {
				warnings = append(warnings,
					fmt.Sprintf("lvm.conf: %s: %s in %s has no special meaning in lvm2's patterns", key, found, text))
			}
		}
	}
	return warnings
}

// symlinksIn returns the symbolic links below the directories, by their targets.
func symlinksIn(dirs []string) map[string][]string {
	links := map[string][]string{}
	for _, dir := range dirs {
		_ = filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error { // a directory may be missing
			if err == nil && e.IsDir() && path != dir &&
				slices.Contains([]string{"char", "pts", "shm", "mqueue", "hugepages"}, e.Name()) {
				return fs.SkipDir // these hold no names of block devices
			}
			if err == nil && e.Type() == fs.ModeSymlink {
				if target, err := filepath.EvalSymlinks(path); err == nil {
					links[target] = append(links[target], path)
				}
			}
			return nil
		})
	}
	return links
}

func parsePattern(text string) (pattern, error) {
	invalid := fmt.Errorf("invalid filter pattern %q: must have the form \"a|^/dev/sd|\"", text)
	if len(text) < 3 || text[0] != 'a' && text[0] != 'r' {
		return pattern{}, invalid
	}
	end := text[1]
	if i := strings.IndexByte("([{", end); i >= 0 {
		end = ")]}"[i]
	}
	body, closed := strings.CutSuffix(text[2:], string(end))
	matches, err := CompileRegexp(body)
	if !closed || err != nil {
		return pattern{}, invalid
	}
	p := pattern{text[0] == 'a', matches, matches}
	if re, err := regexp.Compile(body); err == nil {
		p.matchesInGo = re.MatchString
	}
	return p, nil
}

// CompileRegexp compiles a regular expression in lvm2's dialect. That dialect has no repetition
// counts and no named classes, and a backslash only quotes the next character: `\d` matches "d",
// and `{2}` matches itself. The start and the end of a name count as characters, so `.` and `[^x]`
// match them too.
func CompileRegexp(expr string) (matches func(name string) bool, err error) {
	const start, end = "\x02", "\x03"
	var out strings.Builder
	literal := func(c byte) { fmt.Fprintf(&out, `\x{%x}`, c) }
	class := -1 // class is the position of the first member of an open character class.
	for i := 0; i < len(expr); i++ {
		switch c := expr[i]; {
		case c == '\\' && i+1 < len(expr):
			i++
			if k := strings.IndexByte("nrt", expr[i]); k >= 0 {
				literal("\n\r\t"[k])
			} else {
				literal(expr[i])
			}
		case class < 0 && c == '[':
			out.WriteByte(c)
			if strings.HasPrefix(expr[i+1:], "^") {
				out.WriteByte('^')
				i++
			}
			class = i + 1
		case class >= 0 && c == ']':
			out.WriteByte(c)
			class = -1
		case class < 0 && c == '^':
			out.WriteString(start)
		case class < 0 && c == '$':
			out.WriteString(end)
		case class >= 0 && c == '-' && i > class, class < 0 && strings.IndexByte(`()*+?|.\`, c) >= 0:
			out.WriteByte(c)
		default:
			literal(c)
		}
	}
	re, err := regexp.Compile(out.String())
	return func(name string) bool { return re.MatchString(start + name + end) }, err
}
