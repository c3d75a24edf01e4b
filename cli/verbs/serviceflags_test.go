package verbs

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/blockhouse-san/blockhouse/api"
)

// resourcesOf returns the resources that options of service add describe.
func resourcesOf(t *testing.T, args ...string) ([]api.ServiceResource, error) {
	t.Helper()
	var flags serviceFlags
	set := pflag.NewFlagSet("add", pflag.ContinueOnError)
	flags.register(set)
	if err := set.Parse(args); err != nil {
		t.Fatal(err)
	}
	q, err := flags.edit(nil)
	return q.Add, err
}

// Every value is passed on in full, or the command refuses it.
func TestServiceFlagsLoseNothing(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]string{
		"--ocf " +
			"ocf:heartbeat:exportfs,options=rw,no_root_squash,fsid=1": `ocf:heartbeat:exportfs exportfs map["fsid":"1" "options":"rw,no_root_squash"]`,
		"--ocf heartbeat:Dummy --ocf heartbeat:Dummy": `ocf:heartbeat:Dummy Dummy-2 map[]`,
		"--ocf heartbeat:Dummy,state=a,state=b":       "state is given twice",
		"--with a --with b":                           "--with is given 2 times",
		"--interface eth1":                            "--interface requires --ip",
		"--volume a --volume b":                       "--volume is given 2 times",
		"--ip 192.0.2.1 --mount-options ro":           "--mount-options needs --fs or --mount",
		"--mount LABEL=x=/srv/x --mount-options " +
			"noatime,nodev": `fs fs-x map["device":"LABEL=x" "directory":"/srv/x" "options":"noatime,nodev"]`,
		"--script /a --stop-timeout 10": "invalid --stop-timeout",
		"--script /a --set a:path":      "--set takes RESOURCE:KEY=VALUE",
		"--mount db=/srv --mariadb=binlog_do_db=shop --mariadb=binlog-do-db=crm --mariadb=sql_mode= " +
			"--mariadb=log-bin": `mariadb mariadb ` +
			`map["binlog-do-db":"shop\ncrm\n" "datadir":"/srv/mysql" "log-bin":"" "sql-mode":"\n"]`,
	} {
		all, err := resourcesOf(t, strings.Fields(args)...)
		got := fmt.Sprint(err)
		if err == nil {
			last := all[len(all)-1]
			got = fmt.Sprintf("%s %s %q", last.Type, last.Name, last.Params)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s:\n got %s\nwant %s", args, got, want)
		}
	}
}
