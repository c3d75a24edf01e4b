package resource

import (
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

func TestDatabaseOptionsArriveWhole(t *testing.T) {
	t.Parallel()
	got := mariadb.options(placed{Resource: &service.Resource{Params: map[string]string{"datadir": "/d", "user": "u",
		"binlog-do-db": "shop\ncrm\n", "sql_mode": "\n", "skip-networking": "", "init-connect": "a,b\nc",
		"plugin-load": "\nx\n"}}})
	want := []string{"--binlog-do-db=shop", "--binlog-do-db=crm", "--init-connect=a,b\nc", "--plugin-load=", "--plugin-load=x",
		"--skip-networking", "--sql_mode="}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestUnsafeDatabaseOptions(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ option, warning, refusal string }{
		{option: "max-connections=7"},
		{option: "innodb_flush_log_at_trx_commit=1"},
		{option: "innodb-flush-log-at-trx-commit=2\n1\n"},
		{option: "innodb-flush-method=o_direct"},
		{option: "innodb-doublewrite="},
		{option: "enable-sync-frm="},
		{option: "skip-log-bin="},
		{option: "debug=d"},
		{option: "log-bin=/srv/logs/bin"},
		{option: "innodb-undo-directory=../undo"},
		{option: "innodb_flush_log_at_trx_commit=2", warning: "innodb-flush-log-at-trx-commit=2 can lose"},
		{option: "innodb-flush-log-at-trx=0", warning: "innodb-flush-log-at-trx-commit=0 can lose"},
		{option: "loose_sync_binlog=1\n100\n", warning: "sync-binlog=100 can lose"},
		{option: "skip-innodb-doublewrite=", warning: "innodb-doublewrite=0 can lose"},
		{option: "innodb-flush-method=O_DIRECT_NO_FSYNC", warning: "set it to O_DIRECT"},
		{option: "debug-no-sync=", warning: "debug-no-sync can lose"},
		{option: "datadir=/var/lib/mysql", warning: "puts the data outside", refusal: "below /srv/db or /srv/logs"},
		{option: "datadir=/srv/db2/mysql", warning: "puts the data outside", refusal: "datadir=/srv/db2/mysql"},
		{option: "loose-datadir=/srv/db/other", refusal: "exact name"},
		{option: "log_bin=/var/log/mysql/bin", warning: "the binary log outside", refusal: "log-bin="},
		{option: "log-bin-index=/srv/db/../i", warning: "index of the binary log", refusal: "log-bin-index="},
		{option: "innodb-log-group-home-dir=../../redo", warning: "the redo log", refusal: "the redo log"},
		{option: "innodb-data-file-path=a:1G;/var/b:1G", warning: "system tablespace", refusal: "system tablespace"},
		{option: "socket=/run/a\n/run/b\n", refusal: "socket must be given once"},
	} {
		params := map[string]string{"datadir": "/srv/db/mysql"}
		name, value, _ := strings.Cut(c.option, "=")
		params[name] = value
		s := spec(service.Resource{Type: "fs", Name: "data", Params: map[string]string{"directory": "/srv/db"}},
			service.Resource{Type: "ocf:heartbeat:Filesystem", Name: "logs",
				Params: map[string]string{"directory": "/srv/logs/"}},
			service.Resource{Type: "mariadb", Name: "sql", Params: params})
		if got := strings.Join(Warnings(s), "\n"); (got == "") != (c.warning == "") || !strings.Contains(got, c.warning) {
			t.Errorf("%q: warnings %q, want %q", c.option, got, c.warning)
		}
		if err := Unsafe(s); (err == nil) != (c.refusal == "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
			t.Errorf("%q: error %v, want %q", c.option, err, c.refusal)
		}
	}
	s := spec(service.Resource{Type: "mysql", Name: "sql", Params: map[string]string{"datadir": "/gfs/mysql"}})
	if err, warnings := Unsafe(s), Warnings(s); err != nil || warnings != nil {
		t.Errorf("service without filesystems: %v, %q", err, warnings)
	}
}
