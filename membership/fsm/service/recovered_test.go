package service

import "testing"

// A new record would count the restored data as imported, and would forget the name of the binary log.
func TestARecoveredServiceKeepsTheRecordOfItsDatabase(t *testing.T) {
	record := Database{DatabaseFacts: DatabaseFacts{Series: "10.11", Binlog: "n1-bin"}, Pinned: true}
	c := Define{Spec: Spec{Name: "sql", Resources: []Resource{{Type: "mariadb", Name: "db"}}}, RecordsDatabases: true,
		Databases: map[string]Database{"db": record}}
	if got, err := new(Service).databasesAfter("add service", &c); err != nil || got["db"] != record {
		t.Errorf("the record is %+v, error %v", got, err)
	}
	record.New = true
	c.Databases["db"] = record
	if c.validateDatabases() == nil {
		t.Error("a contradictory record is accepted")
	}
}
