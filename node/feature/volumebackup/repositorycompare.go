package volumebackup

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/existing"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
)

// compareRepository adds to exists, the error for a request that would add the repository wanted again,
// whether the request is identical. It adds nothing if the repository or its secrets cannot be read.
func (b *Backups) compareRepository(ctx context.Context, wanted *repository, passphrase string, exists *api.Error) error {
	old, err := b.repository(wanted.Name)
	if err != nil {
		return exists
	}
	var d existing.Differences
	d.Compare("location", old.Location, wanted.Location)
	d.CompareSets("nodes", old.Nodes, wanted.Nodes)
	d.Compare("encryption", old.Encrypted, passphrase != "")
	if len(d) > 0 {
		return d.Explain(exists)
	}
	if b.openSecrets(ctx, old) != nil {
		return exists
	}
	d.Compare("settings for S3", old.secrets.Store, wanted.secrets.Store)
	if len(d) > 0 || passphrase == "" {
		return d.Explain(exists)
	}
	// The passphrase is not stored, so only the repository can check it. The same step would create a
	// repository in an empty location, such as a directory that is not mounted.
	nodes, err := b.onlineNodes(ctx, wanted)
	if err != nil || b.requireExisting(ctx, wanted) != nil {
		return exists
	}
	result, err := b.runStep(ctx, nodes[0], "", wanted, step{Kind: stepInit, Passphrase: passphrase}, nil)
	switch {
	case corejob.IsRefusal(err):
		d = append(d, "passphrase")
	case err != nil:
		return exists
	default:
		d.Compare("the repository at that location", old.UUID, result.Access.UUID)
	}
	return d.Explain(exists)
}
