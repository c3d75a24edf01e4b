package resource

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/system/distro"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// Ready returns an error if this node could not start a service that runs elsewhere. It starts
// nothing, runs no script or agent, and reads none of the service's disks. databases has the
// service's records.
//
// Ready does not look for a file, disk or interface that the service may provide itself. Any of these
// may come from an earlier script, agent or attached volume, or from the service that s runs with.
func (m *Machine) Ready(ctx context.Context, s *service.Spec, databases map[string]service.Database) error {
	if missing := m.Lacks(s); len(missing) > 0 {
		return fmt.Errorf("required packages are not installed: run %s", distro.Local().Install(missing...))
	}
	if err := m.CheckDiskSetup(s); err != nil {
		return err
	}
	own := nodeView{mounts: mountPoints(s), incomplete: s.With != ""}
	for _, r := range ordered(s.Resources, "") {
		k, err := kindOf(r)
		if err != nil {
			return err
		}
		if err := m.ready(ctx, job{placed: r, service: s.Name}, own, databases[r.Name]); err != nil {
			return fmt.Errorf("%s: %s", label(r), r.mask(err.Error()))
		}
		_, isExternal := k.(external)
		own.incomplete = own.incomplete || isExternal || r.Type == "volume"
	}
	return nil
}

// nodeView decides what a node can see of a resource's environment before the service starts.
type nodeView struct {
	mounts     []string // the service's mount points
	incomplete bool     // something that starts earlier may add files, disks and interfaces
}

// shows reports whether a value is a path that must exist before the service starts.
func (v nodeView) shows(value string) bool {
	return filepath.IsAbs(value) && !v.incomplete && !within(value, v.mounts)
}

// missing returns an error for the first path that the view shows and that does not exist.
func (v nodeView) missing(paths ...string) error {
	for _, p := range slices.DeleteFunc(paths, func(p string) bool { return !v.shows(p) }) {
		if _, err := os.Stat(p); errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("%s does not exist", p)
		}
	}
	return nil
}

// ready is Ready for one resource.
func (m *Machine) ready(ctx context.Context, j job, own nodeView, record service.Database) error {
	if a, isAgent := agentOf(j.Type); isAgent {
		return cmp.Or(runnable(a.file(m)), m.unitProblem(ctx, j.placed), own.missing(j.Device()))
	}
	if x, isDatabase := databaseOf(j.placed); isDatabase {
		return x.readyOn(ctx, m, j, own, record)
	}
	switch network, isLinked := m.addressesFor(j.placed).(linked); {
	case j.Type == "script" && own.shows(j.Params["path"]):
		return runnable(j.Params["path"])
	case j.hasAddress() && isLinked && !own.incomplete:
		a, err := addressOf(j.placed)
		if err != nil {
			return err
		}
		return network.Carrier(a)
	}
	return own.missing(j.Device())
}

// These patterns match settings in the help text of MariaDB.
var (
	tlsEnabled = regexp.MustCompile(`(?m)^ssl +TRUE$`)
	tlsFile    = regexp.MustCompile(`(?m)^ssl-(?:ca|cert|key) +(/.*)$`)
)

// readyOn is Ready for a database.
func (x database) readyOn(ctx context.Context, m *Machine, j job, own nodeView, record service.Database) error {
	l, err := x.newLaunch(m, j, nil)
	if err != nil {
		return err
	}
	version, _ := m.ask(ctx, l.program, "--version")
	err = cmp.Or(x.seriesProblem(j, seriesIn(version), record), unapprovedUpgrade(j, seriesIn(version), record),
		own.missing(j.Params["config"]), l.unreadable(ctx, m, own, x.given(j.placed)["init-file"]))
	if err != nil {
		return err
	}
	if x == mysql && record.Series != "" && record.Upgrade != "" && seriesIn(version) == record.Upgrade {
		remove, err := l.writeSecretOptions()
		if err != nil {
			return err
		}
		defer remove()
		out, _ := m.ask(ctx, l.validation()...)
		return l.unknownOptionError(out)
	}
	help, err := m.checkOptions(ctx, j, func(value string) bool { return !filepath.IsAbs(value) || own.shows(value) })
	complete := help
	if config := j.Params["config"]; config != "" && !own.shows(config) {
		complete = ""
	}
	if err = cmp.Or(err, x.portProblem(j.placed, complete)); err != nil || !tlsEnabled.MatchString(help) {
		return err
	}
	var files []string // the server does not start without them
	for _, match := range tlsFile.FindAllStringSubmatch(help, -1) {
		files = append(files, match[1])
	}
	return l.unreadable(ctx, m, own, files...)
}

// unreadable returns an error for the first file that the view shows and that the server's user cannot
// read.
func (l *launch) unreadable(ctx context.Context, m *Machine, own nodeView, files ...string) error {
	const denied = 66 // Any other status is a failure of the test itself.
	for _, file := range files {
		if !own.shows(file) {
			continue
		}
		if err := own.missing(file); err != nil {
			return err
		}
		_, exit := m.ask(ctx, l.asUser("/bin/sh", "-c", `[ -r "$0" ] || exit `+strconv.Itoa(denied), file)...)
		if exit == denied {
			return fmt.Errorf("the user %s cannot read %s: correct the owner or the mode of the file", l.kind.user(l.placed), file)
		}
	}
	return nil
}

// seriesIn returns the release series in the version text of a server, or "".
func seriesIn(versionText string) string {
	_, version, _ := strings.Cut(versionText, "  Ver ")
	return service.SeriesOf(version)
}

// seriesProblem returns an error if the record of a database does not allow a server of the given series.
func (x database) seriesProblem(j job, server string, record service.Database) error {
	recorded := cmp.Or(record.Series, record.Upgrade)
	switch {
	case server == "" || record.Accepts(server):
		return nil
	case service.CompareSeries(server, recorded) < 0:
		return fmt.Errorf("the database has release series %s, but the node's server has %s: upgrade %s", recorded, server, x.needs)
	}
	return fmt.Errorf("the node's server would irreversibly upgrade the database from release series %s to %s: "+
		"to allow that, make a backup and run %s", recorded, server,
		advice.Run("service edit %s --series %s", j.service, server))
}

// unapprovedUpgrade returns an error if a server of the given series would upgrade a database of an
// earlier release. The start is not refused, because "service move" was how that release upgraded it.
func unapprovedUpgrade(j job, server string, record service.Database) error {
	if record.Pinned || record.Series == "" || service.CompareSeries(server, record.Series) <= 0 {
		return nil
	}
	return fmt.Errorf("a start on this node would irreversibly upgrade the database: to prevent that, run %s; "+
		"to allow it, make a backup and use --series %s", advice.Run("service edit %s --series %s", j.service, record.Series), server)
}

// InstalledSeries returns the release series of this node's server for each database of s, by the name of
// the resource. It leaves out the servers that are not installed.
func (m *Machine) InstalledSeries(ctx context.Context, s *service.Spec) map[string]string {
	installed := map[string]string{}
	for _, r := range ordered(s.Resources, "") {
		if x, isDatabase := databaseOf(r); isDatabase {
			if series := x.seriesOn(ctx, m); series != "" {
				installed[r.Name] = series
			}
		}
	}
	return installed
}

// CheckSeries returns an error if the records of the databases of s do not allow one of the servers that
// InstalledSeries has returned.
func CheckSeries(s *service.Spec, installed map[string]string, databases map[string]service.Database) error {
	for _, r := range ordered(s.Resources, "") {
		if x, isDatabase := databaseOf(r); isDatabase {
			if err := x.seriesProblem(job{placed: r, service: s.Name}, installed[r.Name], databases[r.Name]); err != nil {
				return fmt.Errorf("%s: %w", label(r), err)
			}
		}
	}
	return nil
}

// seriesOn returns the release series of the node's server, or "" if it is unknown.
func (x database) seriesOn(ctx context.Context, m *Machine) string {
	program, err := x.program(m)
	if err != nil {
		return ""
	}
	return m.installedSeries(program, func() string {
		version, _ := m.ask(ctx, program, "--version")
		return seriesIn(version)
	})
}

// installedServer is the binary of a server and its release series.
type installedServer struct {
	file   os.FileInfo
	series string
}

// installedSeries returns the release series of a server's binary, or "". It calls find only if the
// file has changed.
func (m *Machine) installedSeries(program string, find func() string) string {
	file, err := os.Stat(program)
	if err != nil {
		return ""
	}
	if v, known := m.servers.Load(program); known {
		if last := v.(installedServer); os.SameFile(last.file, file) && last.file.ModTime().Equal(file.ModTime()) {
			return last.series
		}
	}
	series := find()
	if series != "" {
		m.servers.Store(program, installedServer{file, series})
	}
	return series
}

// checkInstalledServer reports a running database as degraded if its package has been replaced by one
// that may not start on the data, or that would upgrade it without approval.
func (x database) checkInstalledServer(ctx context.Context, m *Machine, j job) {
	record := m.databaseRecord(j)
	if record.Series == "" {
		return
	}
	server := x.seriesOn(ctx, m)
	if err := x.seriesProblem(j, server, record); err != nil {
		j.degrade("the next start on this node will fail, because %v", err)
	}
	if err := unapprovedUpgrade(j, server, record); err != nil {
		j.degrade("%v", err)
	}
}
