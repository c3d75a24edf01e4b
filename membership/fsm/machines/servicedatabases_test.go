package machines_test

import (
	"errors"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
)

func withDatabase(s service.Spec) service.Spec {
	s.Resources = append(s.Resources, service.Resource{Type: "mariadb", Name: "sql"})
	return s
}

func TestOnlyAnOperatorRaisesTheSeries(t *testing.T) {
	t.Parallel()
	l := owned(t)
	l.apply(settings.Activate{Format: service.FormatWithDatabases})
	define := func(request string, series map[string]string) error {
		return l.apply(service.Define{Request: request, Spec: withDatabase(newService("db")), Live: true,
			Version: l.service("db").Version, RecordsDatabases: true, Series: series}).Err
	}
	record := func(node, series string) error {
		return l.apply(service.RecordDatabase{Name: "db", Resource: "sql", Node: node,
			Facts: service.DatabaseFacts{Series: series}}).Err
	}
	expect := func(what string, err, want error, series, upgrade string) {
		t.Helper()
		if d := l.service("db").Databases["sql"]; !errors.Is(err, want) || d.Series != series || d.Upgrade != upgrade {
			t.Fatalf("%s: got %+v and %v", what, d, err)
		}
	}
	expect("a new database", define("1", nil), nil, "", "")
	expect("another node", record("n1", "10.5"), fsm.ErrConflict, "", "")
	expect("the first start", record("n2", "10.5"), nil, "10.5", "")
	expect("a later series", record("n2", "10.11"), fsm.ErrConflict, "10.5", "")
	expect("the operator allows it", define("2", map[string]string{"sql": "10.11"}), nil, "10.5", "10.11")
	expect("the upgrade", record("n2", "10.11"), nil, "10.11", "")
	expect("the data is unchanged", record("n2", "10.5"), nil, "10.5", "10.11")
	expect("the second attempt", record("n2", "10.11"), nil, "10.11", "")
	expect("lowered while it runs", define("3", map[string]string{"sql": "10.5"}), fsm.ErrRefused, "10.11", "")
	l.apply(service.Report{Name: "db", Seq: 1, Node: "n2", Incarnation: 1, Phase: service.Stopped, Now: epochStart})
	expect("lowered after a restore", define("4", map[string]string{"sql": "10.5"}), nil, "10.5", "")
}

func TestADatabaseOfAnEarlierReleaseAcceptsLaterSeries(t *testing.T) {
	t.Parallel()
	d := service.Database{DatabaseFacts: service.DatabaseFacts{Series: "10.11"}}
	for series, want := range map[string]bool{"9.6": false, "10.5": false, "10.11": true, "11.8": true} {
		if d.Accepts(series) != want {
			t.Errorf("%s: want %v", series, want)
		}
	}
}
