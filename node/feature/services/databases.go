package services

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// commitDatabase commits the facts that a node has determined about a database.
func (s *services) commitDatabase(ctx context.Context, from string, q ipc.Request) (uint64, error) {
	var c service.RecordDatabase
	if err := json.Unmarshal(q.Body, &c); err != nil {
		return 0, api.Errorf(api.CodeUsage, "", "decode worker request %s: %v", q.Kind, err)
	}
	c.Node = from
	res, err := s.Apply(ctx, c)
	if err != nil {
		return 0, err
	}
	return res.Index, res.Err
}

// setDatabases fills in the fields of a command that concern its databases.
func setDatabases(c *service.Define, wanted []api.ServiceSeries) error {
	names := c.Spec.DatabaseNames()
	c.RecordsDatabases = len(names) > 0
	if len(wanted) == 0 {
		return nil
	}
	c.Series = map[string]string{}
	for _, w := range wanted {
		switch {
		case w.Resource != "":
			c.Series[w.Resource] = w.Series
		case len(names) == 1:
			c.Series[names[0]] = w.Series
		default:
			return invalidService(c.Spec.Name, "clusteradm service edit --help",
				fmt.Errorf("a release series without a resource needs exactly one database, but there are %d", len(names)))
		}
	}
	return nil
}

// checkRestartedServers returns an error if an edit would stop a database whose package has been replaced
// by one that may not start on the data. Undoing the edit would not start that database again.
func (s *services) checkRestartedServers(c *service.Define, reports map[string]preflightReport) error {
	old := s.state().Services[c.Spec.Name]
	if old == nil || old.Owner == nil {
		return nil
	}
	records := map[string]service.Database{}
	for _, name := range old.DatabaseNames() {
		d := old.Databases[name]
		if series, set := c.Series[name]; set {
			d.Pinned, d.Upgrade = true, series
		}
		records[name] = d
	}
	if err := resource.CheckSeries(&c.Spec, reports[old.Owner.Node].Series, records); err != nil {
		return api.Errorf(api.CodeRefused, "correct that or move the service first, or skip this check with --no-probe",
			"service %s: the edit would stop a database that cannot start again on %s: %v", old.Name, old.Owner.Node, err)
	}
	return nil
}

// databasesOf returns the records of a service's databases for the API.
func databasesOf(x *service.Service) (out []api.ServiceDatabase) {
	for _, name := range x.DatabaseNames() {
		if d := x.Databases[name]; d.Series != "" || d.Upgrade != "" {
			out = append(out, api.ServiceDatabase{Resource: name, Series: d.Series, Upgrade: d.Upgrade, Pinned: d.Pinned})
		}
	}
	slices.SortFunc(out, func(a, b api.ServiceDatabase) int { return strings.Compare(a.Resource, b.Resource) })
	return out
}
