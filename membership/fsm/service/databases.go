package service

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithDatabases is the first cluster format that records the databases of services.
const FormatWithDatabases = 4

// IsDatabase reports whether a resource is a MariaDB or MySQL server.
func (r *Resource) IsDatabase() bool { return r.Type == "mariadb" || r.Type == "mysql" }

// DatabaseNames returns the names of the service's database resources.
func (s *Spec) DatabaseNames() (names []string) {
	anyResource(s.Resources, func(r *Resource) bool {
		if r.IsDatabase() {
			names = append(names, r.Name)
		}
		return false
	})
	return names
}

// Database is the record of a database resource. The zero value describes a resource that was added
// before FormatWithDatabases, and about which its node has not reported yet.
type Database struct {
	DatabaseFacts
	// New is true from the definition of the resource until its first start.
	New bool `json:"new,omitempty"`
	// Pinned means that only an operator raises the series. It is false for a resource of an earlier
	// release until an operator sets its series.
	Pinned bool `json:"pinned,omitempty"`
	// Upgrade is a later series that an operator has allowed and that has not run yet, or "".
	Upgrade string `json:"upgrade,omitempty"`
}

// DatabaseFacts are the parts of the record that a node determines before it starts the server.
type DatabaseFacts struct {
	// Series is the release series of the data, such as "10.11". If it is not empty, the database
	// exists.
	Series string `json:"series,omitempty"`
	// Imported means that the database existed before the resource.
	Imported bool `json:"imported,omitempty"`
	// Binlog and RelayLog are the names that the logs keep unless a setting names them.
	Binlog   string `json:"binlog,omitempty"`
	RelayLog string `json:"relay_log,omitempty"`
}

var seriesPrefix = regexp.MustCompile(`^[1-9][0-9]{0,3}\.(0|[1-9][0-9]{0,3})\b`)

// SeriesOf returns the release series of a server's version, such as "10.11" for
// "10.11.19-MariaDB", or "" if the text is not a version. The format of the data changes only
// between series.
func SeriesOf(version string) string { return seriesPrefix.FindString(version) }

// CompareSeries compares two series like cmp.Compare. The empty string is the earliest.
func CompareSeries(a, b string) int {
	return slices.CompareFunc(strings.Split(a, "."), strings.Split(b, "."), func(x, y string) int {
		return cmp.Or(len(x)-len(y), cmp.Compare(x, y))
	})
}

// Accepts reports whether the record lets a server of the given series start.
func (d Database) Accepts(series string) bool {
	switch {
	case series == d.Series || series == d.Upgrade:
		return true
	case d.Series == "":
		return d.Upgrade == ""
	}
	return !d.Pinned && CompareSeries(series, d.Series) > 0
}

// contradictory reports whether no sequence of commands leads to the record.
func (d Database) contradictory() bool {
	return d.Upgrade != "" && (!d.Pinned || CompareSeries(d.Upgrade, d.Series) <= 0) || d.New && d.Series != ""
}

// RecordDatabase stores the facts about a database. It applies only if Node owns the service. A
// lower series than the recorded one means that an upgrade has left the data unchanged. Value: nil.
type RecordDatabase struct {
	Name     string        `json:"name"`
	Resource string        `json:"resource"`
	Node     string        `json:"node"`
	Facts    DatabaseFacts `json:"facts"`
}

// FSMKind implements fsm.Command.
func (RecordDatabase) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Service, kindRecordDatabase, 1 }

// maxLogName is the longest name of a file.
const maxLogName = 255

// Validate implements fsm.Validator.
func (c *RecordDatabase) Validate() error {
	if max(len(c.Facts.Binlog), len(c.Facts.RelayLog)) > maxLogName {
		return fmt.Errorf("service %s: the name of a log is longer than %d bytes", c.Name, maxLogName)
	}
	return validateSeries(c.Name, c.Facts.Series)
}

func validateSeries(name, series string) error {
	if series == "" || SeriesOf(series) != series {
		return fmt.Errorf("service %s: invalid release series %.20q: must look like 10.11 or 8.4", name, series)
	}
	return nil
}

// validateDatabases checks the fields that FormatWithDatabases added.
func (c *Define) validateDatabases() error {
	for _, name := range slices.Sorted(maps.Keys(c.Databases)) {
		if c.Databases[name].contradictory() {
			return fmt.Errorf("service %s: the record of database %.64q contradicts itself", c.Spec.Name, name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(c.Series)) {
		if !slices.Contains(c.Spec.DatabaseNames(), name) {
			return fmt.Errorf("service %s has no database resource %.64q", c.Spec.Name, name)
		}
		if err := validateSeries(c.Spec.Name, c.Series[name]); err != nil {
			return err
		}
	}
	return nil
}

// databasesAfter returns the records that a service has after a Define. The record of a removed
// resource stays until the next Define, because its server may still be running.
func (s *Service) databasesAfter(op string, c *Define) (map[string]Database, error) {
	all, before := map[string]Database{}, s.DatabaseNames()
	for _, name := range before {
		if d, known := s.Databases[name]; known {
			all[name] = d
		}
	}
	for _, name := range c.Spec.DatabaseNames() {
		if c.RecordsDatabases && !slices.Contains(before, name) {
			all[name] = Database{New: true, Pinned: true}
		}
		if d, recovered := c.Databases[name]; recovered && !slices.Contains(before, name) {
			all[name] = d
		}
		series, set := c.Series[name]
		if !set {
			continue
		}
		d := all[name]
		d.Pinned, d.Upgrade = true, ""
		switch order := CompareSeries(series, d.Series); {
		case order > 0:
			d.Upgrade = series
		case order < 0 && s.Owner != nil:
			return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: s.Name,
				Why: "the database has release series " + d.Series + ", and a server of series " + series +
					" can run only on data from before the upgrade",
				Next: "run " + advice.Run("service stop %s", s.Name) + ", restore that data, and try again"}
		default:
			d.Series = series
		}
		all[name] = d
	}
	if len(all) == 0 {
		return nil, nil // empty is always nil, as after restoring a snapshot
	}
	return all, nil
}

func (m *Machine) recordDatabase(c *RecordDatabase) error {
	const op = "record the database of service"
	s, err := m.get(op, c.Name)
	if err != nil {
		return err
	}
	d, why := s.Databases[c.Resource], ""
	order := CompareSeries(c.Facts.Series, d.Series)
	switch {
	case s.Owner == nil || s.Owner.Node != c.Node || s.Owner.Fenced:
		why = c.Node + " no longer owns the service"
	case !slices.Contains(s.InUse().DatabaseNames(), c.Resource):
		why = "the service no longer has the resource " + c.Resource
	case d.Series != "" && order > 0 && !d.Accepts(c.Facts.Series):
		why = "no operator has allowed the release series " + c.Facts.Series
	}
	if why != "" {
		return &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Name, Why: why}
	}
	if order < 0 && d.Pinned {
		d.Upgrade = cmp.Or(d.Upgrade, d.Series)
	}
	if CompareSeries(d.Upgrade, c.Facts.Series) <= 0 {
		d.Upgrade = ""
	}
	d.DatabaseFacts, d.New = c.Facts, false
	all := map[string]Database{}
	maps.Copy(all, s.Databases)
	all[c.Resource] = d
	s.Databases = all
	return nil
}
