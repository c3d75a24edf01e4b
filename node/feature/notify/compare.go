package notify

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/existing"
)

// compare returns the error for a request that would add the receiver old again. The error says whether
// the request is identical, unless the receiver's secrets cannot be read.
func (n *notifier) compare(ctx context.Context, old *receiver, wanted receiver, given secrets) error {
	exists := api.Errorf(api.CodeExists, "to change its settings, repeat the command with --replace",
		"receiver %s already exists", old.Name)
	var d existing.Differences
	wanted.ID = old.ID
	if old.Mail != nil && wanted.Mail != nil { // the order of the recipients does not matter
		mail := *wanted.Mail
		d.CompareSets("recipients", old.Mail.To, mail.To)
		mail.To, wanted.Mail = old.Mail.To, &mail
	}
	d.Compare("settings", old, wanted)
	stored, err := n.openSecrets(ctx, old)
	switch {
	case err == nil:
		d.Compare("URL", stored.URL, given.URL)
		d.Compare("token", stored.Token, given.Token)
		d.Compare("password", stored.Password, given.Password)
	case len(d) == 0:
		return exists
	}
	return d.Explain(exists)
}
