package lvm

import (
	"cmp"
	"slices"
	"strings"
)

// common lists the options that every command accepts. An entry is "name", or "name|n" with a short
// form. A trailing "=" marks an option that takes a value.
const common = "help|h longhelp version yes|y force|f quiet|q verbose|v debug|d test|t config= devices= " +
	"devicesfile= driverloaded= " +
	"commandprofile= profile= lockopt= journal= nolocking nohints autobackup|A= noudevsync ignorelockingfailure " +
	"ignoreskippedcluster foreign shared readonly partial|P reportformat="

// reports lists the options of the listing commands.
const reports = "options|o= sort|O= select|S= units= separator= reportformat= noheadings nosuffix nameprefixes " +
	"unquoted rows " +
	"aligned unbuffered all|a segments binary configreport= logonly ignoreskippedcluster history|H trustcache"

// synonyms maps alternative option names to the names that the commands use.
var synonyms = map[string]string{"metadatacopies": "pvmetadatacopies", "logicalvolume": "maxlogicalvolumes",
	"resizable": "resizeable", "allocation": "allocatable", "available": "activate", "longhelp": "help"}

type option struct {
	name  string
	short byte
	value bool
}

// table parses a list of option entries. A command's own options come first, so its short options
// take precedence.
func table(s string) (out []option) {
	for w := range strings.FieldsSeq(s) {
		o := option{}
		w, o.value = strings.CutSuffix(w, "=")
		name, short, _ := strings.Cut(w, "|")
		o.name = name
		if short != "" {
			o.short = short[0]
		}
		if !slices.ContainsFunc(out, func(x option) bool { return x.name == o.name }) {
			out = append(out, o)
		}
	}
	return out
}

// parse reads the command line with the rules of getopt_long(3).
func (r *run) parse(args []string) error {
	r.opts = map[string][]string{}
	t := table(r.face.options + " " + common)
	for i := 0; i < len(args); i++ {
		a := args[i]
		value := func(name string) (string, error) {
			if i++; i >= len(args) {
				return "", usagef("option %s requires a value", name)
			}
			return args[i], nil
		}
		switch {
		case a == "--":
			r.args = append(r.args, args[i+1:]...)
			return r.checkValues()
		case strings.HasPrefix(a, "--"):
			name, v, given := strings.Cut(a[2:], "=")
			o, err := long(t, name)
			if err != nil {
				return err
			}
			if given && !o.value {
				return usagef("option --%s does not take a value", o.name)
			}
			if o.value && !given {
				if v, err = value(a); err != nil {
					return err
				}
			}
			r.give(o.name, v)
		case len(a) > 1 && a[0] == '-':
			for j := 1; j < len(a); j++ {
				k := slices.IndexFunc(t, func(o option) bool { return o.short == a[j] })
				if k < 0 {
					return usagef("%s does not support option -%c", r.face.Name, a[j])
				}
				if !t[k].value {
					r.give(t[k].name, "")
					continue
				}
				v := a[j+1:]
				if v == "" {
					var err error
					if v, err = value(a); err != nil {
						return err
					}
				}
				r.give(t[k].name, v)
				break
			}
		default:
			r.args = append(r.args, a)
		}
	}
	return r.checkValues()
}

func (r *run) give(name, value string) {
	name = cmp.Or(synonyms[name], name)
	r.opts[name] = append(r.opts[name], value)
	r.order = append(r.order, [2]string{name, value})
}

func long(t []option, name string) (option, error) {
	var hits []option
	for _, o := range t {
		if o.name == name {
			return o, nil
		}
		same := func(hit option) bool { return cmp.Or(synonyms[hit.name], hit.name) == cmp.Or(synonyms[o.name], o.name) }
		if strings.HasPrefix(o.name, name) && !slices.ContainsFunc(hits, same) {
			hits = append(hits, o)
		}
	}
	if len(hits) == 1 {
		return hits[0], nil
	}
	if len(hits) > 1 {
		return option{}, usagef("option --%s is ambiguous: it could be --%s or --%s", name, hits[0].name, hits[1].name)
	}
	return option{}, usagef("option --%s is not supported", name)
}

func (r *run) has(name string) bool { return len(r.opts[name]) > 0 }

// any reports whether one of the space-separated options was given.
func (r *run) any(names string) bool { return slices.ContainsFunc(strings.Fields(names), r.has) }

// opt returns the last value of an option, or "".
func (r *run) opt(name string) string {
	if l := r.opts[name]; len(l) > 0 {
		return l[len(l)-1]
	}
	return ""
}
