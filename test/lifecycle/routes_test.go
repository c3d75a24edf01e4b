package lifecycle

import (
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// exemptions lists the changing routes that the generator leaves out, by reason. An entry is either the
// pattern of one route, or a path that stands for all routes at and below it.
var exemptions = map[string][]string{
	"it changes who may use the cluster or a volume, and no data": {
		"/v1/tokens", "/v1/node-secrets", "/v1/cluster/admin-certs", "/v1/users", "/v1/tenants", "/v1/credentials", "/v1/hosts",
		"/v1/web", "/v1/acls", "/v1/accounts", "/v1/bindings", "/v1/sessions", "/v1/share-users", "/v1/share-groups",
		"POST /v1/targets", "POST /v1/targets/{iqn}", "POST /v1/luns/{iqn}/{n}", "POST /v1/disks", "DELETE /v1/disks/{volume}/{host}",
		"POST /v1/disk-claims", "DELETE /v1/disk-claims/{id}",
	},
	"it changes how nodes and hosts find each other": {"/v1/isns", "/v1/portals", "POST /v1/nodes/{name}/address"},
	"it changes what is reported":                    {"/v1/problems", "/v1/receivers", "POST /v1/exports/{id}/progress"},
	"it changes nothing":                             {"POST /v1/cluster/save", "POST /v1/cluster/restore-plan", "POST /v1/service-check"},
	"it configures votes or fencing, which test/recovery and test/failover cover": {
		"POST /v1/quorum/arbiter", "POST /v1/quorum/expected", "/v1/fence", "POST /v1/cluster-conf",
	},
	"it makes writes wait, but the model expects every write to complete; test/features covers it": {
		"POST /v1/volumes/{name}/min-in-sync",
	},
	"it changes only settings of later operations; test/features covers it": {
		"POST /v1/defaults", "POST /v1/schedules/{name}", "POST /v1/backup-repositories/{name}",
	},
	"it ends in the Raft command of a restore in place; test/features covers it": {"POST /v1/recovery/{name}"},
	"it needs the repository of another cluster; test/features covers it":        {"/v1/site-recovery"},
	"it only measures; test/features covers it":                                  {"POST /v1/check"},
	"it reaches only a volume of its own; test/features and test/cli cover it":   {"/v1/scratch"},
	"it needs a cluster in an old format; test/e2e covers it":                    {"POST /v1/upgrade/migration"},
	"the routes for single settings call the same code":                          {"POST /v1/volumes/{name}/settings"},
	"it needs a cluster without volumes":                                         {"POST /v1/init", "POST /v1/volume-keys"},
	"the operator types the command during an upgrade or maintenance, after which the model is checked": {
		"POST /v1/upgrade", "POST /v1/upgrade/workers/{name}",
	},
	"the operator types the command when status advises it for a lost machine, after which the model is checked": {
		"POST /v1/nodes/{name}/replace",
	},
	"it starts, stops or configures services, which reach volumes only as hosts do": {
		"POST /v1/services", "POST /v1/services/{name}", "POST /v1/services/{name}/edit", "POST /v1/services/{name}/release",
		"DELETE /v1/services/{name}", "POST /v1/service-lock", "POST /v1/service-evacuation", "POST /v1/nodes/{name}/standby",
		"/v1/shares",
	},
	"it needs a mounted filesystem, so test/lab covers it with real kernels": {
		"POST /v1/services/{name}/snapshot", "POST /v1/filesystem-resume", "POST /v1/managed-filesystems",
		"POST /v1/managed-filesystems/{name}/adopt", "POST /v1/managed-filesystems/{name}/grow",
		"POST /v1/managed-filesystems/{name}/hosts", "POST /v1/managed-filesystems/{name}/retire", "DELETE /v1/managed-filesystems/{name}",
	},
	"it only calls the route of the task's own stop command":                         {"POST /v1/tasks/{id}/stop"},
	"it discards only an unfinished backup or restore; test/e2e/snapshots covers it": {"POST /v1/backup-jobs/{id}/stop"},
}

// covers reports whether an entry of exemptions applies to a route.
func covers(entry string, r api.Route) bool {
	return entry == r.Pattern() || strings.HasPrefix(r.Path+"/", entry+"/")
}

// TestGeneratorHasEveryRoute requires a kind or an exemption for every route that can change something.
// TestYear verifies that the kinds really use the routes that they list.
func TestGeneratorHasEveryRoute(t *testing.T) {
	var generated, exempt []string
	for _, k := range kinds() {
		generated = append(generated, k.routes...)
	}
	for _, entries := range exemptions {
		exempt = append(exempt, entries...)
	}
	for _, r := range api.Routes {
		isExempt := slices.ContainsFunc(exempt, func(entry string) bool { return covers(entry, r) })
		switch isGenerated := slices.Contains(generated, r.Pattern()); {
		case r.Method != "GET" && !isGenerated && !isExempt:
			t.Errorf("%s is missing from the generator: add a kind that uses the route, or an exemption if it changes no storage", r.Pattern())
		case isGenerated && isExempt:
			t.Errorf("the generator has %s: remove its exemption", r.Pattern())
		}
	}
	for _, entry := range slices.Concat(generated, exempt) {
		if !slices.ContainsFunc(api.Routes, func(r api.Route) bool { return covers(entry, r) }) {
			t.Errorf("%s is not in api.Routes", entry)
		}
	}
}
