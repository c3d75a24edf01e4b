package resource

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/floating"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// questionTime limits a program that judges a new configuration. The node's whole report on a
// service is lost if it comes late.
var questionTime = 5 * time.Second

// Startable returns an error if a resource of part, which an edit adds to s, cannot start on this
// machine. It cannot judge a program that is stored on a filesystem of the service.
func (m *Machine) Startable(ctx context.Context, s, part *service.Spec) error {
	for _, r := range ordered(part.Resources, "") {
		if m.cannotRun(r) && !within(r.Params["path"], mountPoints(s)) {
			return fmt.Errorf("%s is missing or cannot be executed", label(r))
		}
		if err := cmp.Or(m.unitProblem(ctx, r), m.optionProblem(ctx, job{placed: r, service: s.Name})); err != nil {
			return fmt.Errorf("%s: %w", label(r), err)
		}
	}
	for a, network := range m.links(part) {
		if err := network.Carrier(a); errors.Is(err, floating.ErrNoNetwork) {
			return err
		}
	}
	return nil
}

// ask runs a program that judges a new configuration. A program that cannot be run finds nothing.
func (m *Machine) ask(ctx context.Context, args ...string) (output string, exit int) {
	r, _ := Direct{}.Run(ctx, questionTime, []string{"PATH=" + m.path(), "LC_ALL=C"}, args...)
	return r.Output, r.Exit
}

// unitProblem returns an error if the agent for systemd would refuse to start the resource's unit.
func (m *Machine) unitProblem(ctx context.Context, r placed) error {
	unit := unitOf(r)
	if unit == "" {
		return nil
	}
	out, _ := m.ask(ctx, "systemctl", "show", "--property=LoadState,UnitFileState", "--", unit)
	switch state := strings.Fields(out); {
	case slices.Contains(state, "LoadState=not-found"):
		return fmt.Errorf("unit %s not found", unit)
	case slices.Contains(state, "LoadState=masked"):
		return fmt.Errorf("unit %s is masked: run systemctl unmask %s", unit, unit)
	case slices.Contains(state, "UnitFileState=enabled"):
		return fmt.Errorf("unit %s starts at boot: run systemctl disable %s", unit, unit)
	}
	return nil
}

// optionProblem returns an error if MariaDB rejects an option of the resource. MySQL cannot be
// asked, because its validation does not know the options of plugins.
func (m *Machine) optionProblem(ctx context.Context, j job) error {
	if x, _ := databaseOf(j.placed); x != mariadb {
		return nil
	}
	l, err := mariadb.newLaunch(m, j, nil)
	if err != nil {
		return err
	}
	missing := l.missingDataDir() // the service's own server may be running
	out, exit := m.ask(ctx, append(l.command(), "--datadir="+missing, "--aria-log-dir-path="+missing,
		"--log-bin-index="+missing+"/index", "--skip-log-bin", "--skip-log-error", "--verbose", "--help")...)
	const unknownOption, unknownVariable, invalidValue = 2, 7, 9
	_, why, found := strings.Cut(out, "[ERROR] ")
	if !found || !slices.Contains([]int{unknownOption, unknownVariable, invalidValue}, exit) {
		return nil
	}
	why, _, _ = strings.Cut(why, "\n")
	return errors.New(why)
}
