package migration

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// stepsLeft returns the steps that a migration leaves to the operator, until "upgrade run" ends the upgrade.
// The steps whose effect the cluster can observe, such as turning on self-healing or converting a share,
// are reported by their own features for as long as they are left.
func (m *migration) stepsLeft(p status.View) []api.Problem {
	if p.Stale || !m.AwaitsUpgrade() {
		return nil
	}
	var r record
	var services *service.State
	m.Cluster().Read(func(v machines.View) {
		r, _ = migrated.In(v) // queueVerifications reports a damaged record
		services = v.Services.State()
	})
	return stepsAfter(r.From, p.Members.List(), services.List())
}

// stepsAfter returns the steps for a cluster that was migrated from the given format.
func stepsAfter(from uint32, nodes []members.Record, services []*service.Service) (out []api.Problem) {
	add := func(name, what, action, command string) {
		out = append(out, api.Problem{Severity: api.HealthOK, Code: api.ProblemClusterMigrationStep, Kind: "cluster", Name: name,
			What: what, Action: action, Command: command,
			Cause: fmt.Sprintf("the cluster was migrated from cluster format %d, and lists this step until upgrade run", from)})
	}
	if from == 1 && slices.ContainsFunc(nodes, func(r members.Record) bool { return r.Roles.Witness }) {
		add("keys", "a witness has had the key of the certificate authority", "rotate the keys once",
			"clusteradm cluster rotate-keys")
	}
	if from <= 2 && len(services) > 0 {
		add("passwords", "old Raft entries, logs and saved clusters contain the passwords of services unencrypted",
			"change the passwords of the services once", "clusteradm service list")
	}
	if from == 2 {
		add("save", "the saved clusters of the old release are readable without their passphrase",
			"save the cluster once more, and delete the old files", "clusteradm cluster save FILE")
	}
	for _, s := range services {
		if len(s.Databases) < len(s.Spec.DatabaseNames()) {
			add("series/"+s.Spec.Name, "a node with a later release series would upgrade the database of "+s.Spec.Name,
				"record the current series", advice.Run("service edit %s --series SERIES", s.Spec.Name))
		}
	}
	add("upgrade", "the upgrade is not complete",
		"follow the steps for the old release in the manual, and then activate the newest format", "clusteradm upgrade run")
	return out
}
