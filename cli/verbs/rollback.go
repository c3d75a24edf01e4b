package verbs

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// This file has the flags and warnings that cluster force-quorum and init --restore share.

// reservationsFlag is the value of --reservations. It refuses an empty value, which an unset shell
// variable would give.
type reservationsFlag api.RollbackOptions

func (f *reservationsFlag) String() string { return f.Reservations }
func (f *reservationsFlag) Type() string   { return "string" }

func (f *reservationsFlag) Set(value string) error {
	if value != api.ReservationsKeep && value != api.ReservationsRevoke {
		return errors.New("must be keep or revoke")
	}
	f.Reservations = value
	return nil
}

func addRollbackFlags(c *cobra.Command, o *api.RollbackOptions, byDefault string) {
	c.Flags().Var((*reservationsFlag)(o), "reservations",
		"keep or revoke the persistent registrations of hosts; after revoke, hosts must register again (default "+byDefault+")")
	c.Flags().BoolVar(&o.DetachDisks, "detach-disks", false,
		"detach the disks of all hosts that are not nodes; the hosts must then attach them again")
}

// rollbackFlags returns the flags that repeat o in a suggested command.
func rollbackFlags(o api.RollbackOptions) (flags string) {
	if o.Reservations != "" {
		flags += " --reservations " + advice.Quote(o.Reservations)
	}
	if o.DetachDisks {
		flags += " --detach-disks"
	}
	return flags
}

// warnOfRisks prints the risks of a rollback before it begins, and returns them for
// api.Done.Warning. A script that requests JSON or YAML gets them only in that field, because it
// may parse standard error.
func (a *app) warnOfRisks(risks []string) string {
	for _, r := range risks {
		if isTerminal(a.In) || a.format != "json" && a.format != "yaml" {
			fmt.Fprintln(a.Err, "warning: "+clean(r))
		}
	}
	return strings.Join(risks, ". ")
}

func forceRisks(p api.ForcePlan, o api.RollbackOptions) (risks []string) {
	if p.Warning != "" {
		risks = append(risks, p.Warning)
	}
	if len(p.Silent) > 0 {
		risks = append(risks, "these nodes must also be powered off, because the lost nodes may have readmitted them: "+
			strings.Join(p.Silent, ", "))
	}
	if len(p.Unavailable) > 0 {
		risks = append(risks, "these volumes have replicas only on the lost nodes, so they stay down, and their data is "+
			"lost unless one of those nodes returns: "+strings.Join(p.Unavailable, ", "))
	}
	which := "a replicated volume"
	if len(p.Outdated) > 0 {
		which += " (" + strings.Join(p.Outdated, ", ") + ")"
	}
	risks = append(risks,
		"if the lost nodes continued without this one, "+which+" may lose acknowledged writes: it continues with "+
			"an older replica, and the newer replicas are set aside when their nodes return. "+
			"To keep those writes in the volume, force quorum on a node with a newer replica instead")
	risks = append(risks,
		"changes that only the lost nodes had are discarded. If such a change added a node, power that node off too. "+
			"If it removed a node, account, access rule, user or credential, that item is valid again")
	return append(risks, accessRisks(p, o, false)...)
}

func restoreRisks(p api.RestorePlan, o api.RollbackOptions) []string {
	risks := []string{"changes since the save are undone: nodes, accounts, access rules, reservations, users and credentials " +
		"return to their saved state, even those that were removed since. Stop all tenants until their volumes are " +
		"recovered. clusteradm volume recover lists the volumes that were created after the save"}
	if p.Warning != "" {
		risks = append(risks, p.Warning)
	}
	switch {
	case len(p.NewerKeys) > 0:
		risks = append(risks,
			"the keys were rotated after the save. A restore on this node makes the old keys and certificates valid again, "+
				"and hosts and tenants then need new tokens; a restore on "+p.NewerKeys[0]+" keeps the new ones")
	case p.OwnKeys:
		risks = append(risks,
			"the keys were rotated after the save. This node keeps its new keys, so the certificates of users "+
				"must be created again. After a rotation in cluster format 2, hosts also need new tokens")
	case p.Blank:
		risks = append(risks, "if the keys were rotated after the save, the old keys and certificates become valid again: "+
			"run clusteradm cluster rotate-keys when all nodes are back. "+
			"Hosts and tenants that have used the newer keys no longer "+
			"trust the cluster, although it lists their tokens as valid: create new tokens for them before a host reboots")
	}
	if p.Blank {
		risks = append(risks,
			"this node cannot determine whether the cluster is still running elsewhere. The machine that was "+p.Node+
				", and every node that joined after the save, must be powered off")
	}
	return append(risks, accessRisks(p.ForcePlan, o, true)...)
}

// accessRisks describes what happens to host access that the discarded history may have revoked.
func accessRisks(p api.ForcePlan, o api.RollbackOptions, restore bool) (risks []string) {
	switch reserved := strings.Join(p.Reserved, ", "); {
	case reserved == "":
	case o.Revokes(restore):
		risks = append(risks, "the persistent registrations on "+reserved+
			" are revoked: hosts must register again before they can write; "+
			"--reservations keep prevents that")
	default:
		risks = append(risks, "the persistent registrations on "+reserved+
			" may be outdated: a host that was fenced since can write again; "+
			"--reservations revoke prevents that")
	}
	if len(p.HostDisks) > 0 && !o.DetachDisks {
		risks = append(risks, "these hosts regain their disks, even if a disk has since been attached to another host: "+
			strings.Join(p.HostDisks, ", ")+"; --detach-disks prevents that")
	}
	return risks
}
