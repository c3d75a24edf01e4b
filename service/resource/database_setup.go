package resource

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

// ServerSetup describes what a node contributes to a database server. It contains no secret.
type ServerSetup struct {
	// Version is the version of the binary.
	Version string `json:"version"`
	// Values has the effective settings. The names have hyphens.
	Values map[string]string `json:"values"`
	// Changed has the settings that SET GLOBAL has changed since the start.
	Changed map[string]string `json:"changed,omitempty"`
	// Configured names the settings that a configuration file sets. The default of any other setting may depend
	// on the node's name or size.
	Configured []string `json:"configured"`
	// Files has a digest of each file that the server reads, by the name of its setting.
	Files map[string]string `json:"files,omitempty"`
	// AppArmor is a digest of the rules that the kernel enforces for the server, or "".
	AppArmor string `json:"apparmor,omitempty"`
	// Zone has the offsets of the node's time zone, or is "" if the server does not use that zone.
	Zone string `json:"zone,omitempty"`

	// partial is set on a standby that cannot see all files of the server, because the service provides some of them.
	partial bool
}

// setupFile is the extension of the file next to the socket that has the ServerSetup of a running server.
const setupFile = ".setup"

// maxSetupFile limits the size of setupFile, and the part of a named file that is compared.
const maxSetupFile = 1 << 20

// writtenFile matches the settings that name a file which the server writes.
var writtenFile = regexp.MustCompile(`(^|-)(audit|log|pid|socket|info|tmpdir)(-|$)|^innodb-|^aria-`)

// readSetup returns the setup with which a server would run on this node. It leaves out the options whose files
// are on the service's filesystems, because a standby cannot see those.
func (x database) readSetup(ctx context.Context, m *Machine, j job) (setup ServerSetup, err error) {
	visible := func(value string) bool { return !filepath.IsAbs(value) || !within(value, j.mounts) }
	l, err := x.newLaunch(m, j.withOptions(visible), nil)
	if err != nil {
		return setup, err
	}
	help, _, err := x.help(ctx, m, l)
	if err != nil {
		return setup, err
	}
	files := []string{l.program}
	if config := l.Params["config"]; config != "" {
		files = append(files, "--defaults-extra-file="+config)
	}
	defaults, _ := m.ask(ctx, append(files, "--print-defaults")...)
	if setup = parseSetup(help, defaults, x.given(l.placed)); len(setup.Values) == 0 {
		return setup, fmt.Errorf("%s has not printed its settings", l.program)
	}
	for name, value := range setup.Values {
		setup.Values[name] = j.withoutSecret(name, value)
	}
	setup.readFiles(j.mounts)
	if strings.EqualFold(cmp.Or(setup.Values["default-time-zone"], "SYSTEM"), "SYSTEM") {
		setup.Zone = zoneOffsets("/etc/localtime")
	}
	if profile := nodeAppArmor.enforced(l.program); profile != "" {
		setup.AppArmor = digest(rulesOf(profile))
	}
	return setup, nil
}

// zoneOffsets describes the time zone in a file by its offsets in January and July, because the files of one zone
// differ between versions of tzdata. A machine without the file uses UTC.
func zoneOffsets(file string) string {
	zone, err := time.LoadLocationFromTZData("", []byte(readRegularFile(file, 0)))
	if err != nil {
		zone = time.UTC
	}
	offset := func(m time.Month) string {
		return time.Date(env.Real{}.Wall().Year(), m, 1, 0, 0, 0, 0, zone).Format("-07:00")
	}
	return offset(time.January) + " in January and " + offset(time.July) + " in July"
}

// readFiles sets Files to the current contents of the files that are not on the filesystems in mounts. It keeps
// the known digests of dataFiles, which a server reads only at its start.
func (s *ServerSetup) readFiles(mounts []string) {
	known := s.Files
	s.Files = map[string]string{}
	for name, path := range s.Values {
		if known[name] != "" && slices.Contains(dataFiles, name) {
			s.Files[name] = known[name]
		} else if filepath.IsAbs(path) && !writtenFile.MatchString(name) && !within(path, mounts) && !linksInto(path, mounts) {
			if text := readRegularFile(path, 0); text != "" {
				s.Files[name] = digest(text)
			}
		}
	}
}

// linksInto reports whether a path is, or is below, a link into one of the directories. The target need not exist.
func linksInto(path string, dirs []string) bool {
	for ; path != filepath.Dir(path); path = filepath.Dir(path) {
		if target, err := os.Readlink(path); err == nil && (within(target, dirs) || within(filepath.Join(path, "..", target), dirs)) {
			return true
		}
	}
	return false
}

// withOptions returns a job whose resource has only the options that keep accepts.
func (j job) withOptions(keep func(value string) bool) job {
	r := *j.Resource
	r.Params, j.Resource = maps.Clone(r.Params), &r
	maps.DeleteFunc(r.Params, func(name, value string) bool { return name != "datadir" && name != "user" && !keep(value) })
	return j
}

// withoutSecret replaces a secret value by a text that can still be compared.
func (j job) withoutSecret(name, value string) string {
	if secret.Evident(j.Type, name, value) || secret.Evident("", name, value) { // The rule for agents is wider.
		return hidden(value)
	}
	return j.mask(value)
}

func hidden(value string) string {
	if strings.HasPrefix(value, secret.Mask) {
		return value
	}
	return secret.Mask + digest(canonical(value))
}

func digest(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }

// readRegularFile returns the beginning of a regular file, or "".
func readRegularFile(name string, flags int) string {
	if info, err := os.Stat(name); err != nil || !info.Mode().IsRegular() {
		return ""
	}
	f, err := os.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK|flags, 0)
	if err != nil {
		return ""
	}
	defer f.Close()
	b, _ := io.ReadAll(io.LimitReader(f, maxSetupFile))
	return string(b)
}

// parseSetup parses a server's help text and the output of --print-defaults. given has the service's own options,
// which override the files. An option that the help text omits, such as a list, has its values from the files. They
// are hidden, because the option may be the secret of any plugin.
func parseSetup(help, defaults string, given map[string]string) ServerSetup {
	setup := ServerSetup{Values: map[string]string{}}
	if _, rest, found := strings.Cut(help, "  Ver "); found {
		setup.Version, _, _ = strings.Cut(rest, " ")
	}
	_, table, _ := strings.Cut(help, "\nVariables (--")
	_, table, _ = strings.Cut(table, "-----\n")
	table, _, _ = strings.Cut(table, "\n\n")
	for line := range strings.Lines(table) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		setup.Values[name] = strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(value), "(No default value)"))
	}
	if len(setup.Values) == 0 {
		return setup
	}
	_, arguments, _ := strings.Cut(defaults, "arguments:\n")
	lists := map[string][]string{}
	for _, argument := range strings.Split(" "+strings.TrimSpace(arguments), " --")[1:] {
		name, value := settingOf(argument)
		if _, listed := setup.Values["skip-"+name]; listed {
			name = "skip-" + name
		}
		if _, overridden := given[name]; overridden {
			continue
		}
		setup.Configured = append(setup.Configured, name)
		if _, listed := setup.Values[name]; !listed {
			lists[name] = append(lists[name], strings.TrimSpace(value))
		}
	}
	for name, values := range lists {
		slices.Sort(values)
		setup.Values[name] = hidden(strings.Join(slices.Compact(values), ","))
	}
	return setup
}

// runningSetup returns the setup that saveSetup has stored for a running server.
func (x database) runningSetup(j job) (setup ServerSetup, known bool) {
	return setup, json.Unmarshal([]byte(readRegularFile(x.runFile(j, setupFile), syscall.O_NOFOLLOW)), &setup) == nil
}

// saveSetup stores the setup of a running server, with the given changes by SET GLOBAL. It reads the node's
// configuration only once for each start. A failure only leaves the standbys without a comparison.
func (x database) saveSetup(ctx context.Context, m *Machine, j job, changed map[string]string) {
	setup, known := x.runningSetup(j)
	for name, value := range changed {
		changed[name] = j.withoutSecret(name, value)
	}
	if known && maps.Equal(setup.Changed, changed) {
		return
	}
	if !known {
		var err error
		if setup, err = x.readSetup(ctx, m, j); err != nil {
			return
		}
	}
	setup.Changed = changed
	text, _ := json.Marshal(setup) // Maps of strings always marshal.
	_ = createPrivate(x.runFile(j, setupFile), string(text), os.Geteuid())
}

// RunningSetups returns the setups of the database servers of a service that runs on this node, by resource name.
func RunningSetups(s *service.Spec) map[string]ServerSetup {
	setups := map[string]ServerSetup{}
	for _, r := range ordered(s.Resources, "") {
		if x, isDatabase := databaseOf(r); isDatabase {
			if setup, known := x.runningSetup(job{placed: r, service: s.Name}); known {
				setup.readFiles(mountPoints(s)) // A server can reload its certificates.
				setups[r.Name] = setup
			}
		}
	}
	return setups
}

// changedSettings returns the settings that SET GLOBAL has changed in MariaDB, which a failover would lose. MySQL
// can store them in its data directory.
func (i *inspection) changedSettings(ctx context.Context) map[string]string {
	if i.kind != mariadb {
		return nil
	}
	changed := map[string]string{}
	for _, row := range i.rows(ctx, "SELECT variable_name, global_value FROM information_schema.system_variables "+
		"WHERE global_value_origin = 'SQL'") {
		changed[strings.ReplaceAll(strings.ToLower(row["variable_name"]), "_", "-")] = row["global_value"]
	}
	return changed
}

// checkBinary reports a running server as degraded if an update has replaced its binary.
func (x database) checkBinary(j job) {
	exe, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", x.pid(j))) // The next check finds a server that has exited.
	if path, replaced := strings.CutSuffix(exe, " (deleted)"); replaced {
		j.degrade("%s was replaced, but the server still runs the old binary: move the service to an updated node, or run %s",
			path, advice.Run("service restart %s", j.service))
	}
}
