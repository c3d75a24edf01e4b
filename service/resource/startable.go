package resource

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/network/floatingip"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// validationTime limits a program that validates a new configuration. The node's whole report on a
// service is lost if it arrives late.
var validationTime = 5 * time.Second

// Startable returns an error if a resource of part, which an edit adds to s, cannot start on this
// node. It cannot check a program that is stored on a filesystem of the service.
func (m *Machine) Startable(ctx context.Context, s, part *service.Spec) error {
	for _, r := range ordered(part.Resources, "") {
		if m.cannotRun(r) && !within(r.Params["path"], mountPoints(s)) {
			return fmt.Errorf("%s is missing or cannot be executed", label(r))
		}
		_, rejected := m.checkOptions(ctx, job{placed: r, service: s.Name},
			func(value string) bool { return !within(value, mountPoints(s)) })
		if err := cmp.Or(m.unitProblem(ctx, r), rejected); err != nil {
			return fmt.Errorf("%s: %w", label(r), err)
		}
	}
	for a, network := range m.links(part, "ip", service.TypeNAS) {
		if err := network.Carrier(a); errors.Is(err, floatingip.ErrNoNetwork) {
			return err
		}
	}
	return nil
}

// ask runs a program that validates a new configuration. If the program cannot be run or times out,
// ask reports no problem.
func (m *Machine) ask(ctx context.Context, args ...string) (output string, exit int) {
	r, _ := Direct{}.Run(ctx, validationTime, []string{"PATH=" + m.path(), "LC_ALL=C"}, args...)
	if r.TimedOut {
		return "", 0
	}
	return r.Output, r.Exit
}

// unitProblem returns an error if the agent for systemd could not start the resource's unit.
func (m *Machine) unitProblem(ctx context.Context, r placed) error {
	unit := unitOf(r)
	if unit == "" {
		return nil
	}
	out, _ := m.ask(ctx, "systemctl", "show", "--property=LoadState", "--", unit)
	_, state, _ := strings.Cut(out, "LoadState=")
	switch state, _, _ = strings.Cut(state, "\n"); state {
	case "", "loaded":
	case "not-found":
		return fmt.Errorf("unit %s not found", unit)
	case "masked":
		return fmt.Errorf("unit %s is masked: run %s", unit, advice.Shell("systemctl unmask %s", unit))
	default:
		return fmt.Errorf("unit %s cannot be loaded (%s): run %s", unit, state, advice.Shell("systemctl status %s", unit))
	}
	// Only is-enabled knows whether a script in /etc/init.d starts at boot. It prints notices first.
	out, _ = m.ask(ctx, "systemctl", "is-enabled", "--", unit)
	if strings.Contains("\n"+out, "\nenabled") {
		return fmt.Errorf("unit %s starts at boot: run %s", unit, advice.Shell("systemctl disable %s", unit))
	}
	return nil
}

// checkOptions returns an error if MariaDB rejects an option of the resource, and otherwise the
// server's help text, which lists the resulting settings. keep selects the options by their values,
// because most nodes cannot see the files on the service's filesystems. MySQL is not checked, because
// its validation does not know the options of plugins.
func (m *Machine) checkOptions(ctx context.Context, j job, keep func(value string) bool) (help string, err error) {
	if x, _ := databaseOf(j.placed); x != mariadb {
		return "", nil
	}
	const unknownOption, unknownVariable, invalidValue = 2, 7, 9
	out, exit, err := m.helpText(ctx, j, keep)
	if plugins := loadPlugins(out); (exit == unknownOption || exit == unknownVariable) && len(plugins) > 0 {
		// The option may belong to a plugin that INSTALL SONAME has recorded in the data directory.
		out, exit, err = m.helpText(ctx, j, keep, plugins...)
		if line := unknownSetting.FindString(out); exit != 0 && line != "" { // Earlier errors are about conflicting plugins.
			out = line
		}
	}
	if err != nil || exit == 0 {
		return out, err
	}
	if !slices.Contains([]int{unknownOption, unknownVariable, invalidValue}, exit) {
		// Any other exit status is attributed to the options only if the server succeeds without
		// them.
		if _, exit, err := m.helpText(ctx, j, func(string) bool { return false }); err != nil || exit != 0 {
			return "", err
		}
	}
	if _, message, found := strings.Cut(out, "[ERROR] "); found {
		out = message
	}
	why, _, _ := strings.Cut(j.mask(out), "\n")
	return "", errors.New(cmp.Or(why, fmt.Sprint("the server exited with status ", exit)))
}

// These patterns match lines of MariaDB's help text.
var (
	pluginDir      = regexp.MustCompile(`(?m)^plugin-dir +(/.*)$`)
	unknownSetting = regexp.MustCompile(`\[ERROR\] .*unknown (variable|option) .*`)
)

// loadPlugins returns the arguments that load every plugin in the directory that a help text names.
// A server that only prints its help initializes none of them.
func loadPlugins(help string) (args []string) {
	dir := pluginDir.FindStringSubmatch(help)
	if dir == nil {
		return nil
	}
	files, _ := os.ReadDir(dir[1]) // Without the directory, the server has no plugins either.
	for _, f := range files {
		if strings.HasSuffix(f.Name(), ".so") {
			args = append(args, "--plugin-load-add="+f.Name())
		}
	}
	return args
}

// helpText returns the output and the exit status of MariaDB's help for the options that keep selects,
// followed by the arguments in more.
func (m *Machine) helpText(ctx context.Context, j job, keep func(value string) bool,
	more ...string) (out string, exit int, err error) {
	l, err := mariadb.newLaunch(m, j.withOptions(keep), nil)
	if err != nil {
		return "", 0, err
	}
	return mariadb.help(ctx, m, l, more...)
}

// help runs the server for its help text. The server touches none of the service's files, because the service's
// own server may be running.
func (x database) help(ctx context.Context, m *Machine, l *launch, more ...string) (out string, exit int, err error) {
	remove, err := l.writeSecretOptions()
	if err != nil {
		return "", 0, err
	}
	defer remove()
	missing := l.missingDataDir()
	args := append(slices.Concat(l.command(), more), "--datadir="+missing, "--skip-log-error")
	if x == mariadb {
		args = append(args, "--aria-log-dir-path="+missing, "--log-bin-index="+missing+"/index", "--skip-log-bin")
	}
	out, exit = m.ask(ctx, append(args, "--verbose", "--help")...)
	return out, exit, nil
}
