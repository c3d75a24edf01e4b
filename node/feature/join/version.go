package join

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// refuseVersion returns an error if the newest cluster format that a node supports is too old for the
// cluster. Such a node gets no lease, so it is evicted and its services fail over (SAFETY §2.19).
func (jo *Joins) refuseVersion(node string, format uint32) error {
	required := jo.RequiredFormat()
	if format >= required {
		return nil
	}
	return api.Errorf(api.CodeRefused, "install the newer version on "+node+" and start clusterd",
		"clusterd on %s supports cluster formats up to %d, but the cluster requires format %d", node, format, required)
}

// refuseOldMember is refuseVersion for a member. It also records the format, so that status can report
// why the node is excluded.
func (jo *Joins) refuseOldMember(ctx context.Context, rec *members.Record, format uint32) error {
	refusal := jo.refuseVersion(rec.Name, format)
	if refusal != nil && format != 0 && format != rec.Format {
		jo.Table.ForgetFormat(rec.Name) // the leader would otherwise record the format of the last granted renewal again
		if _, err := jo.Apply(ctx, members.ReportFormat{Node: rec.Name, Format: format}); err != nil {
			return err
		}
	}
	return refusal
}
