package iscsiadm

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"unicode"

	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

// hostDir contains open-iscsi's configuration, which applies if the record directory has none.
const hostDir = "/etc/iscsi"

// maxFileSize limits configuration files and records. Debian's iscsid.conf has 14 kB.
const maxFileSize = 1 << 20

// line is a line of a file that is neither blank nor a comment.
type line struct {
	number      int
	name, value string
	assigns     bool // assigns is false if no equals sign follows the first word.
}

// readLines returns the lines of a file of settings, in any encoding and with any line ends.
func readLines(path string) (lines []line, comments []string, err error) {
	text, err := textfile.ReadText(path, maxFileSize)
	if err != nil {
		return nil, nil, err
	}
	blank := func(c rune) bool { return unicode.IsSpace(c) || c == '\ufeff' || c == '\u200b' }
	for i, l := range strings.Split(text, "\n") {
		switch l = strings.TrimFunc(l, blank); {
		case strings.HasPrefix(l, "#"):
			comments = append(comments, l)
		case l != "":
			name, value, assigns := strings.Cut(l, "=")
			// If the name is followed by more words, they may be a secret, which no message may show.
			if words := strings.FieldsFunc(name, blank); len(words) > 0 {
				name, assigns = words[0], assigns && len(words) == 1
			}
			lines = append(lines, line{i + 1, name, strings.TrimFunc(value, blank), assigns})
		}
	}
	return lines, comments, nil
}

// configPaths returns the candidate paths of a configuration file, in order of precedence.
func (t *tool) configPaths(name string) []string {
	return []string{filepath.Join(t.Dir, name), filepath.Join(hostDir, name)}
}

// config returns the settings of iscsid.conf. It warns about each line that it cannot apply, and
// fails if that line could concern authentication, digests or the interface.
func (t *tool) config() (map[string]string, error) {
	if t.conf != nil {
		return t.conf, nil
	}
	conf := map[string]string{}
	paths := t.configPaths("iscsid.conf")
	for i, path := range paths {
		lines, _, err := readLines(path)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			continue
		case errors.Is(err, fs.ErrPermission) && i > 0:
			t.warn("%v: the file's settings are ignored\nnext: put this user's settings into %s, which may be empty",
				err, paths[0])
			continue
		case err != nil:
			return nil, refuse(errInvalid, "replace the file with a text file of NAME = VALUE lines", "%v", err)
		}
		if err := t.applyConfig(conf, path, lines); err != nil {
			return nil, err
		}
		break
	}
	t.conf = conf
	return conf, nil
}

// maxSkippedLines is the number of unusable lines above which a file is rejected as not being an
// iscsid.conf.
const maxSkippedLines = 50

func (t *tool) applyConfig(conf map[string]string, path string, lines []line) error {
	known := map[string]*setting{}
	all := slices.Concat(nodeTable, sendTargetsTable, isnsTable, daemonTable)
	for i := range all {
		known[strings.ToLower(all[i].name)] = &all[i]
	}
	var skipped []string
	for _, l := range lines {
		s := known[strings.ToLower(l.name)]
		var value string
		var err error
		switch {
		case !l.assigns:
			err = fmt.Errorf("%.80q is not followed by = and a value", l.name)
		case s == nil:
			err = fmt.Errorf("unknown setting %.80q", l.name)
		case s.identity:
			err = fmt.Errorf("%s identifies a record and cannot have a default", s.name)
		default:
			value, err = s.check(s.tidy(l.value))
		}
		switch {
		case err == nil:
			conf[s.name] = value
			if isSecuritySetting(s.name) && len(value) > 1 && strings.ContainsAny(value[:1], `"'`) &&
				value[0] == value[len(value)-1] {
				t.warn("%s:%d: the quotes are part of %s, as in open-iscsi", path, l.number, s.name)
			}
		case isSecuritySetting(l.name) && !strings.HasPrefix(l.name, ";"):
			return refuse(errInvalid, "correct or remove the line", "%s:%d: %v", path, l.number, err)
		case len(skipped) == maxSkippedLines:
			return refuse(errInvalid, "replace the file with a text file of NAME = VALUE lines",
				"%s has more than %d unusable lines, beginning with %s", path, maxSkippedLines, skipped[0])
		default:
			skipped = append(skipped, fmt.Sprintf("%s:%d: %v", path, l.number, err))
		}
	}
	for _, why := range skipped {
		t.warn("%s; ignoring the line", why)
	}
	return nil
}

// initiatorName returns this host's name and alias. They come from the record directory or from
// open-iscsi's file. If neither has a name, initiatorName generates and stores one.
func (t *tool) initiatorName() (name, alias string, err error) {
	paths := t.configPaths("initiatorname.iscsi")
	for i, path := range paths {
		lines, _, err := readLines(path)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) && i > 0 {
			continue // Only root may read open-iscsi's file, so other users get a name of their own.
		}
		if err == nil {
			name, alias, err = t.nameIn(path, lines)
		}
		if err != nil {
			return "", "",
				refuse(errInvalid, "write the line InitiatorName=NAME into "+path+"; iscsi-iname generates a name", "%v", err)
		}
		if name != "" {
			return name, alias, nil
		}
	}
	name = newName("iqn.2026-11.io.blockhouse")
	return name, "", write(paths[0], "InitiatorName="+name+"\n")
}

// nameIn returns the first valid name in an initiatorname.iscsi. It fails if the file has no valid
// name but a line that may be meant as one, because the host would log in under another identity.
func (t *tool) nameIn(path string, lines []line) (name, alias string, err error) {
	var unused []error
	for _, l := range lines {
		value := iscsi.NormalizeName(bareValue(l.value))
		switch key := strings.ToLower(l.name); {
		case key == "initiatoralias":
			alias = l.value
		case key == "generatename": // Debian's package writes this line until the host has a name.
		case key != "initiatorname" || !l.assigns:
			unused = append(unused, fmt.Errorf("%s:%d: unknown setting %.80q", path, l.number, l.name))
		case iscsi.CheckName(value) != nil:
			unused = append(unused, fmt.Errorf("%s:%d: invalid InitiatorName: %w", path, l.number, iscsi.CheckName(value)))
		case name == "":
			name = value
		case name != value:
			unused = append(unused, fmt.Errorf("%s:%d: duplicate InitiatorName, already set to %s", path, l.number, name))
		}
	}
	if len(unused) > 0 && name == "" {
		return "", "", unused[0]
	}
	for _, why := range unused[:min(len(unused), maxSkippedLines)] {
		t.warn("%v; ignoring the line", why)
	}
	return name, alias, nil
}
