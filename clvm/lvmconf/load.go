// Package lvmconf reads lvm2's configuration, derives the host's system ID from it, and finds the
// settings that Blockhouse cannot honor.
package lvmconf

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/text"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
)

// MaxFile is the size limit of a configuration file in bytes. lvm2's commented example has about
// 110 KiB.
const MaxFile = 4 << 20

// Source names the parts of a configuration.
type Source struct {
	Dir       string   // Dir holds lvm.conf, lvmlocal.conf and the files of the host's tags.
	Hostname  string   // Hostname selects the host's tags.
	Profile   string   // Profile is the name of a command profile, or empty.
	Overrides []string // Overrides are the values of --config.
}

// Load reads a configuration. A later part overrides an earlier one, in this order: lvm.conf,
// lvmlocal.conf, the files of the host's tags, the command profile and the overrides.
func Load(s Source) (conf text.Section, err error) {
	merge := func(name string) error {
		more, err := read(filepath.Join(s.Dir, name))
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		conf = joinFilters(conf, more)
		return err
	}
	if err := errors.Join(merge("lvm.conf"), merge("lvmlocal.conf")); err != nil {
		return nil, err
	}
	for _, tag := range hostTags(conf, s.Hostname) {
		if err := merge("lvm_" + tag + ".conf"); err != nil {
			return nil, err
		}
	}

	var overrides text.Section
	for _, o := range s.Overrides {
		more, err := Parse("--config", []byte(o))
		if err != nil {
			return nil, err
		}
		overrides = append(overrides, more...)
	}
	if s.Profile != "" {
		dir := slices.Concat(conf, overrides).Str("config/profile_dir", filepath.Join(s.Dir, "profile"))
		profile, err := readProfile(filepath.Join(dir, s.Profile+".profile"))
		if err != nil {
			return nil, fmt.Errorf("load the command profile %q: %w", s.Profile, err)
		}
		conf = append(conf, profile...)
	}
	return append(conf, overrides...), nil
}

// Parse parses the content of a file in lvm2's syntax, in any common encoding. name appears in
// errors.
func Parse(name string, content []byte) (text.Section, error) {
	decoded, err := textfile.Decode(content)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	tree, err := text.Parse(decoded)
	var at *text.Error
	if errors.As(err, &at) {
		at.Why = textfile.WithCause(at.Why, decoded, at.Line)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return tree, nil
}

func read(path string) (text.Section, error) {
	content, err := textfile.ReadFile(path, MaxFile)
	if err != nil {
		return nil, err
	}
	return Parse(path, content)
}

// readProfile reads a command profile, which may change only how output looks.
func readProfile(path string) (text.Section, error) {
	profile, err := read(path)
	if err != nil {
		return nil, err
	}
	for _, key := range keys(profile, "") {
		if !strings.HasPrefix(key, "report/") && !strings.HasPrefix(key, "log/") && !slices.Contains([]string{
			"global/units", "global/suffix", "global/si_unit_consistency", "global/lvdisplay_shows_full_device_path"}, key) {
			return nil, fmt.Errorf("%s: a command profile cannot set %s", path, key)
		}
	}
	return profile, nil
}

// keys returns the paths of all settings.
func keys(s text.Section, prefix string) (out []string) {
	for _, n := range s {
		if n.Value.Kind == text.None {
			out = append(out, keys(n.Nodes, prefix+n.Name+"/")...)
		} else {
			out = append(out, prefix+n.Name)
		}
	}
	return out
}

// joinFilters appends the settings of another file to conf. If both set devices/filter, lvm2 tries
// the patterns of the later file first and then the earlier ones.
func joinFilters(conf, more text.Section) text.Section {
	const key = "devices/filter"
	first, then := more.Strings(key), conf.Strings(key)
	conf = append(conf, more...)
	if len(first) > 0 && len(then) > 0 {
		conf = append(conf, text.Node{Name: key, Value: text.Texts(append(first, then...))})
	}
	return conf
}

// hostTags returns the tags that the section "tags" gives to this host.
func hostTags(conf text.Section, hostname string) (tags []string) {
	if conf.Bool("tags/hosttags", false) {
		tags = append(tags, hostname)
	}
	for _, section := range conf {
		if section.Name != "tags" {
			continue
		}
		for _, tag := range section.Nodes {
			_, limited := tag.Nodes.Get("host_list")
			if tag.Value.Kind == text.None && (!limited || slices.Contains(tag.Nodes.Strings("host_list"), hostname)) {
				tags = append(tags, strings.TrimPrefix(tag.Name, "@"))
			}
		}
	}
	return tags
}
