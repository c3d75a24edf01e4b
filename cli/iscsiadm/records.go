package iscsiadm

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
)

// record is a file with one "name = value" line for each setting of a table.
type record struct {
	table  table
	path   string
	values map[string]string
	// origins has the settings that do not have their built-in default, or that were set to it.
	origins map[string]origin
	// unknown has the lines of the file that the table does not describe. Saving preserves them.
	unknown []line
}

// origin is the source of a value. It is also the start of the comment that lists such settings in
// the file.
type origin string

const (
	fromConfig origin = "# FROM ISCSID.CONF:"
	fromUpdate origin = "# FROM UPDATE:"
)

// emptyValue is how iscsiadm prints an empty value.
const emptyValue = "<empty>"

func display(value string) string { return cmp.Or(value, emptyValue) }

// defaultRecord returns a record with the built-in defaults.
func defaultRecord(tab table, path string) *record {
	r := &record{table: tab, path: path, values: map[string]string{}, origins: map[string]origin{}}
	for _, s := range tab {
		r.values[s.name] = s.def
	}
	return r
}

// newRecord returns a record with the settings of iscsid.conf.
func (t *tool) newRecord(tab table, path string) (*record, error) {
	conf, err := t.config()
	if err != nil {
		return nil, err
	}
	r := defaultRecord(tab, path)
	for _, s := range tab {
		if v, ok := conf[s.name]; ok {
			r.values[s.name], r.origins[s.name] = v, fromConfig
		}
	}
	return r, nil
}

// loadRecord reads a record. An invalid value, which earlier releases could store, stays as it is,
// so that the record can be shown, corrected and deleted. See usable.
func loadRecord(tab table, path string) (*record, error) {
	lines, comments, err := readLines(path)
	if err != nil {
		return nil, err
	}
	r := defaultRecord(tab, path)
	for _, l := range lines {
		s := tab.find(l.name)
		if s == nil || !l.assigns {
			if !strings.HasSuffix(l.name, "_length") { // open-iscsi's own records have the length of each secret.
				r.unknown = append(r.unknown, l)
			}
			continue
		}
		r.values[s.name] = l.value
		if v, err := s.parse(s.tidy(l.value)); err == nil {
			r.values[s.name] = v
		}
		if r.values[s.name] != s.def && !s.identity {
			r.origins[s.name] = fromUpdate // An editor or an earlier release wrote it, unless a comment lists it.
		}
	}
	for _, c := range comments {
		for _, o := range []origin{fromConfig, fromUpdate} {
			if names, ok := strings.CutPrefix(c, string(o)); ok {
				for name := range strings.FieldsSeq(names) {
					r.origins[name] = o
				}
			}
		}
	}
	return r, nil
}

// inherit copies the settings that were changed with -o update from an older record.
func (r *record) inherit(old *record) {
	for name, o := range old.origins {
		if o == fromUpdate {
			r.values[name], r.origins[name] = old.values[name], o
		}
	}
	r.unknown = append(r.unknown, old.unknown...)
}

// usable returns a copy of the record in which every value is valid and supported. It replaces any
// other value with the default and warns, or fails if the setting protects the session.
func (t *tool) usable(r *record) (*record, error) {
	for _, l := range r.unknown {
		if isSecuritySetting(l.name) {
			return nil, refuse(errInvalid, "correct or remove the line", "%s:%d: unknown setting %.80q", r.path, l.number, l.name)
		}
		t.warn("%s:%d: unknown setting %.80q; ignoring the line", r.path, l.number, l.name)
	}
	out := defaultRecord(r.table, r.path)
	for _, s := range r.table {
		v, err := s.check(r.values[s.name])
		switch {
		case err == nil:
			out.values[s.name] = v
		case isSecuritySetting(s.name):
			return nil, refuse(errInvalid, "correct it with -o update -n "+s.name+" -v VALUE, or delete the record",
				"%s: %v", r.path, err)
		default:
			t.warn("%s: %v; using %s", r.path, err, s.def)
		}
	}
	return out, nil
}

// update applies all assignments, or none if one of them is refused. It does not save the record.
func (r *record) update(assignments []assignment) error {
	checked := slices.Clone(assignments)
	for i, a := range assignments {
		s := r.table.find(a.name)
		switch {
		case s == nil:
			return fail(errInvalid, "iscsiadm: Cannot modify %s. Invalid param name.", a.name)
		case s.identity:
			return fail(errInvalid, "iscsiadm: Cannot modify %s. It is used to look up the record and cannot be changed.", a.name)
		}
		var err error
		if checked[i].value, err = s.check(a.value); err != nil {
			return refuse(errInvalid, "repeat the command with a valid value; no setting was changed", "%v", err)
		}
	}
	for _, a := range checked {
		r.values[a.name], r.origins[a.name] = a.value, fromUpdate
	}
	return nil
}

// number returns a numeric setting of a usable record.
func (r *record) number(name string) int {
	n, _ := strconv.Atoi(r.values[name]) // usable has validated it.
	return n
}

// seconds returns a timeout of a usable record. The value 0 selects the default.
func (r *record) seconds(name string) time.Duration {
	def, _ := strconv.Atoi(r.table.find(name).def) // The table has a number.
	return time.Duration(cmp.Or(r.number(name), def)) * time.Second
}

// text returns the record as iscsiadm prints it. Passwords are masked unless secrets is true.
func (r *record) text(secrets bool) string {
	var b strings.Builder
	fmt.Fprintf(&b, "# BEGIN RECORD %s\n", version)
	for _, s := range r.table {
		v := r.values[s.name]
		if v != "" && strings.Contains(s.name, ".password") && !secrets {
			v = "********"
		}
		fmt.Fprintf(&b, "%s = %s\n", s.name, display(v))
	}
	b.WriteString("# END RECORD\n")
	return b.String()
}

func (r *record) save() error {
	var b strings.Builder
	fmt.Fprintf(&b, "# BEGIN RECORD %s\n", version)
	names := map[origin]string{}
	for _, s := range r.table {
		fmt.Fprintf(&b, "%s = %s\n", s.name, r.values[s.name])
		names[r.origins[s.name]] += " " + s.name
	}
	for _, l := range r.unknown {
		if l.assigns {
			fmt.Fprintf(&b, "%s = %s\n", l.name, l.value)
		} else {
			fmt.Fprintln(&b, l.name)
		}
	}
	fmt.Fprintf(&b, "# END RECORD\n%s%s\n%s%s\n", fromConfig, names[fromConfig], fromUpdate, names[fromUpdate])
	return write(r.path, b.String())
}

// write atomically replaces a file. Only the current user can read the new file.
func write(path, text string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return durable.Replace(path, []byte(text), 0o600)
}

// lock locks the records against other invocations until unlock is called. The caller must not wait
// for other processes while it holds the lock.
func (t *tool) lock() (unlock func(), err error) { return t.lockOf("records") }

// lockOf acquires the named lock, which is shared by all invocations.
func (t *tool) lockOf(name string) (unlock func(), err error) {
	dir := filepath.Join(t.Dir, "locks")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_CREATE|os.O_RDWR|syscall.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, err
	}
	if err := filelock.Lock(f, filelock.Exclusive); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return func() { _ = f.Close() }, nil
}
