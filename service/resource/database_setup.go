package resource

import (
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
	"strconv"
	"strings"
	"syscall"

	"github.com/blockhouse-san/blockhouse/internal/advice"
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
}

// setupFile is the extension of the file next to the socket that has the ServerSetup of a running server.
const setupFile = ".setup"

// maxSetupFile limits the size of setupFile, and the part of a named file that is compared.
const maxSetupFile = 1 << 20

// writtenFile matches the settings that name a file which the server writes.
var writtenFile = regexp.MustCompile(`(^|-)(log|pid|socket|info|tmpdir)(-|$)|^innodb-|^aria-`)

// readSetup returns the setup with which a server would run on this node. It leaves out the options whose files
// are on the service's filesystems, because a standby cannot see those.
func (x database) readSetup(ctx context.Context, m *Machine, j job) (setup ServerSetup, err error) {
	visible := func(value string) bool { return !filepath.IsAbs(value) || !within(value, j.mounts) }
	l, err := x.newLaunch(m, j.withOptions(visible), nil)
	if err != nil {
		return setup, err
	}
	remove, err := l.writeSecretOptions()
	if err != nil {
		return setup, err
	}
	defer remove()
	missing := l.missingDataDir()
	args := append(l.command(), "--datadir="+missing, "--skip-log-error")
	if x == mariadb {
		args = append(args, "--aria-log-dir-path="+missing, "--log-bin-index="+missing+"/index", "--skip-log-bin")
	}
	help, _ := m.ask(ctx, append(args, "--verbose", "--help")...)
	files := []string{l.program}
	if config := l.Params["config"]; config != "" {
		files = append(files, "--defaults-extra-file="+config)
	}
	defaults, _ := m.ask(ctx, append(files, "--print-defaults")...)
	if setup = parseSetup(help, defaults, x.given(l.placed)); len(setup.Values) == 0 {
		return setup, fmt.Errorf("%s has not printed its settings", l.program)
	}
	for name, value := range setup.Values {
		if filepath.IsAbs(value) && visible(value) && !writtenFile.MatchString(name) {
			if text := readRegularFile(value, 0); text != "" {
				setup.Files[name] = digest(text)
			}
		}
		setup.Values[name] = j.withoutSecret(name, value)
	}
	if profile := nodeAppArmor.enforced(l.program); profile != "" {
		setup.AppArmor = digest(rulesOf(profile))
	}
	return setup, nil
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
	if secret.Evident(j.Type, name, value) {
		return secret.Mask + digest(value)
	}
	return j.mask(value)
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
// which override the files. An option that the help text omits, such as a list, has its values from the files.
func parseSetup(help, defaults string, given map[string]string) ServerSetup {
	setup := ServerSetup{Values: map[string]string{}, Files: map[string]string{}}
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
		if setup.Values[name] = strings.Join(slices.Compact(values), ","); setup.Values[name] == "" {
			setup.Values[name] = "ON"
		}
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
				setups[r.Name] = setup
			}
		}
	}
	return setups
}

// Compare compares this node with the result of RunningSetups on the node that runs a service. It returns an error
// for a difference that would change the meaning of the data, and a description of each other difference.
func (m *Machine) Compare(ctx context.Context, s *service.Spec, running map[string]ServerSetup) (differences []string, err error) {
	for _, r := range ordered(s.Resources, "") {
		x, isDatabase := databaseOf(r)
		theirs, known := running[r.Name]
		if !isDatabase || !known {
			continue
		}
		own, unread := x.readSetup(ctx, m, newJob(s, r, nil))
		if unread != nil { // Ready reports a server that cannot start.
			continue
		}
		found, harmful := own.differences(theirs)
		if harmful != "" {
			return nil, fmt.Errorf("%s: %s, which would change the meaning of the data", label(r), harmful)
		}
		if own.AppArmor != "" && own.AppArmor != theirs.AppArmor {
			program, _ := x.program(m) // readSetup has found it.
			profile, dir := nodeAppArmor.enforced(program), filepath.Dir(r.Params["datadir"])
			if !strings.Contains(rulesOf(profile), dir+"/") {
				found = slices.Insert(found, 0, "an AppArmor profile is enforced: "+appArmorAdvice(profile, dir))
			}
		}
		for _, text := range found {
			differences = append(differences, label(r)+": "+text)
		}
	}
	return differences, nil
}

// dataSettings decide how a server interprets its files. dataFiles names files that do.
var (
	dataSettings = []string{"lower-case-table-names", "innodb-page-size", "aria-block-size", "default-time-zone"}
	dataFiles    = []string{"file-key-management-filename", "keyring-file-data"}
)

// differences compares a standby's setup with that of a running server. harmful is the first difference that
// changes the meaning of the data, or "".
func (own ServerSetup) differences(running ServerSetup) (found []string, harmful string) {
	add := func(isHarmful bool, format string, a ...any) {
		if found = append(found, fmt.Sprintf(format, a...)); isHarmful && harmful == "" {
			harmful = found[len(found)-1]
		}
	}
	names := slices.Concat(own.Configured, running.Configured, slices.Collect(maps.Keys(running.Changed)))
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		theirs, isChanged := running.Changed[name]
		ours, isKnown := own.Values[name]
		if !isChanged {
			theirs = running.Values[name]
		}
		switch {
		case isChanged && !isKnown, canonical(ours) == canonical(theirs):
		case strings.HasPrefix(ours, secret.Mask) || strings.HasPrefix(theirs, secret.Mask):
			add(false, "%s has another value than on the running server", name)
		default:
			add(slices.Contains(dataSettings, name), "%s is %.60q, but %.60q on the running server", name, ours, theirs)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(running.Files)) {
		if own.Files[name] != running.Files[name] && own.Values[name] == running.Values[name] {
			add(slices.Contains(dataFiles, name) && own.Files[name] == "",
				"the file %s of %s is missing or differs from that of the running server", own.Values[name], name)
		}
	}
	if own.Version != running.Version {
		add(false, "the server has version %s, but the running server has %s", own.Version, running.Version)
	}
	return found, harmful
}

// canonical returns one spelling for the equal values of a help text and of a query.
func canonical(value string) string {
	switch value = strings.ToUpper(value); value {
	case "TRUE", "ON":
		return "1"
	case "FALSE", "OFF":
		return "0"
	}
	if n, err := strconv.ParseFloat(value, 64); err == nil {
		return strconv.FormatFloat(n, 'f', -1, 64)
	}
	return value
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
