package resource

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/system/distro"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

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
		if s.With != "" || !Contained(s) || configuredFrom(mountPoints(s), r.Params["config"], "/etc/my.cnf", distro.Local().Layout().MySQLConfigDir) {
			theirs.Configured, theirs.Files, own.partial = nil, nil, true // Only this node's own settings are certain.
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

// includes matches the directives of a configuration file that read other files.
var includes = regexp.MustCompile(`(?m)^\s*!include(?:dir)?\s+(/.*?)\s*$`)

// configuredFrom reports whether the configuration files in or below roots refer to one of the mount points.
func configuredFrom(mounts []string, roots ...string) (refers bool) {
	for _, root := range roots {
		_ = filepath.WalkDir(root, func(path string, _ os.DirEntry, _ error) error { // A missing file refers to nothing.
			if refers = refers || within(path, mounts) || linksInto(path, mounts); refers {
				return filepath.SkipAll
			}
			for _, match := range includes.FindAllStringSubmatch(readRegularFile(path, 0), -1) {
				refers = refers || within(match[1], mounts)
			}
			return nil
		})
	}
	return refers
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
		found = append(found, fmt.Sprintf(format, a...))
		if isHarmful && !own.partial && harmful == "" {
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
		case isChanged && !isKnown, hidden(ours) == hidden(theirs): // The digests ignore the spelling.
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
	if own.Zone != running.Zone && own.Zone != "" && running.Zone != "" {
		add(false, "NOW() would jump, because the node's time zone is %s, but %s for the running server", own.Zone, running.Zone)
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
