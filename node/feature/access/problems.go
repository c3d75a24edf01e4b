package access

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func (a *Access) problems(status.View) []api.Problem {
	in := a.inventory()
	return append(in.credentialProblems(), in.unrestrictedHosts()...)
}

// credentialProblems reports the credentials that are about to fail or have failed. A token
// degrades the cluster's health, because hosts would lose their disks. A user's certificate is only
// advice.
func (in *inventory) credentialProblems() (out []api.Problem) {
	all := in.credentials()
	replaced := map[api.Principal]bool{} // the principals that have a credential with enough time left
	for _, c := range all {
		if c.State == api.CredentialValid {
			replaced[api.Principal{Kind: c.Kind, Name: c.Name}] = true
		}
	}
	for _, c := range all {
		holder := api.Principal{Kind: c.Kind, Name: c.Name}
		p := api.Problem{Severity: api.HealthDegraded, Code: api.ProblemCredentialExpiring, Kind: "credential", Name: c.ID,
			Command: advice.Run("credential renew %s", c.ID),
			Action:  "renew the credential (its file stays the same), or revoke it if it is no longer in use",
			Cause:   "the cluster refuses requests with an expired credential"}
		switch {
		case c.Kind == api.KindHost:
			p.Cause = "without a valid token, the host cannot attach its disks when it boots"
		case c.Kind == api.KindUser, replaced[holder]:
			p.Severity = api.HealthOK
		}
		day := c.Expires.UTC().Format(time.DateTime) + " UTC"
		switch {
		case c.State == api.CredentialExpiring:
			p.What = fmt.Sprintf("credential %s of %v expires on %s", c.ID, holder, day)
		case c.State == api.CredentialExpired && !replaced[holder]:
			p.Code = api.ProblemCredentialExpired
			p.What = fmt.Sprintf("credential %s of %v expired on %s", c.ID, holder, day)
		case c.State == api.CredentialRotated && c.Kind == api.KindHost:
			p.Code, p.Kind, p.Name = api.ProblemHostTokenRotated, "host", c.Name
			p.What = fmt.Sprintf("a key rotation has invalidated the token of %v", holder)
			p.Action, p.Command = "create a new token, and attach the host's disks with it", replacement(c)
		case c.State == api.CredentialRotated && !replaced[holder]:
			replaced[holder] = true // one entry for each user
			p.Code, p.Kind, p.Name = api.ProblemUserCertificateRotated, "user", c.Name
			p.What = fmt.Sprintf("%v has had no valid certificate since a key rotation", holder)
			p.Cause = "a key rotation invalidates the certificates of all users"
			p.Action, p.Command = "create a new certificate, or remove the user", replacement(c)
		default:
			continue
		}
		out = append(out, p)
	}
	return out
}

// unrestrictedHosts advises restricting the tokens that may attach any free volume. One entry
// covers all of them, with the command for the first one.
func (in *inventory) unrestrictedHosts() []api.Problem {
	var names []string
	for _, name := range slices.Sorted(maps.Keys(in.storage.Hosts)) {
		if h := in.storage.Hosts[name]; h.Volumes == "" && h.Tenant == "" && renewable(in.hostCredential(h)) {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	p := api.Problem{Severity: api.HealthOK, Code: api.ProblemHostUnrestricted, Kind: "host", Name: names[0],
		What:  "the token of host " + names[0] + " may attach any free volume",
		Cause: "the token was created without --volume", Action: "restrict the token to the host's volumes",
		Command: advice.Run("host set %s --volume VOLUME", names[0])}
	if n := len(names); n > 1 {
		p.Name = ""
		p.What = fmt.Sprintf("the tokens of %d hosts may attach any free volume: %s", n, strings.Join(names[:min(n, 3)], ", "))
		p.Cause = "the tokens were created without --volume"
		p.Action = "restrict each token to its host's volumes; clusteradm host list shows them all"
	}
	if disks := in.storage.DisksOfHost(names[0]); len(disks) > 0 {
		p.Command = advice.Run("host set %s", names[0])
		for _, v := range disks {
			p.Command += " --volume " + advice.Quote(v.Name)
		}
	}
	return []api.Problem{p}
}
