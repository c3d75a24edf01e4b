package verbs

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

func (a *app) rotateKeysCmd() *cobra.Command {
	const name = "cluster rotate-keys"
	var without, giveUp []string
	c := a.verb("rotate-keys", "give the cluster new keys, so that those of lost machines are worth nothing", nil)
	c.Long = `Give the cluster new keys while everything runs: another authority that signs
certificates, another key for gossip, and another one that seals the CHAP secrets in the
log. Do so when a machine was stolen or sold, or a backup of a data folder was lost: who
has one can otherwise make certificates, and with them do everything that root on a node
can. Keep such a machine off the cluster's network until the command is done.

Every node takes part, and both the old and the new keys count until the last one has its
new certificate. The command says for whom it waits. A node that is away gets the new keys
when it is back; one that does not come back is left out with --without NODE, and has to
join anew: clusteradm node remove NODE on a member, clusteradm leave --force on the node,
then clusteradm join. Broken off, the change goes on by itself; run the command again to
watch it.

Open iSCSI sessions, initiators' secrets and volumes stay as they are. Join tokens end. So
do the certificates of administrators: clusteradm cluster certificate makes new ones.`
	c.Example = "  clusteradm cluster rotate-keys\n  clusteradm cluster rotate-keys --without n3"
	c.RunE = func(c *cobra.Command, _ []string) error {
		if a.addr != "" {
			return usagef("", "%s: run it on a node, not with --addr: the certificate in --certs ends with it", name)
		}
		const what = "end all join tokens and administrators' certificates, and give the cluster new keys"
		if err := a.confirm(c.Context(), what); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		k, err := post[api.KeyChange](ctx, a, api.PathKeys, api.RotateKeys{Without: without, GiveUp: strings.Join(giveUp, ",")})
		if err != nil {
			return err
		}
		if k, err = a.watchKeys(ctx, name, k); err != nil {
			return err
		}
		if a.format == "json" || a.format == "yaml" {
			k.APIVersion = api.Version
			return a.writeDoc(a.Out, k)
		}
		fmt.Fprintln(a.Out, "the cluster has new keys; the old ones are worth nothing any more")
		fmt.Fprintln(a.Err, "Run clusteradm cluster save again: files that were saved before contain the old keys.")
		fmt.Fprintln(a.Err,
			"administrators on other machines need new certificates: clusteradm cluster certificate NAME DIR")
		return nil
	}
	c.Flags().StringSliceVar(&without, "without", nil,
		"a node that is away and does not come back; it has to join anew")
	c.Flags().StringSliceVar(&giveUp, "give-up", nil,
		"accept the loss of this volume, whose in-sync replicas are all on nodes that are left out")
	return c
}

// watchKeys waits until a change of the keys is done, and says who it waits for.
func (a *app) watchKeys(ctx context.Context, name string, k api.KeyChange) (api.KeyChange, error) {
	said := ""
	for k.Phase != "done" {
		var away []string
		for _, w := range k.Waiting {
			if w.Away {
				away = append(away, clean(w.Node))
			}
		}
		if s := strings.Join(away, ", "); s != "" && s != said {
			said = s
			fmt.Fprintf(a.Err, "waiting for %s: away\n", s)
		}
		select {
		case <-time.After(300 * time.Millisecond):
		case <-ctx.Done():
			next := "clusteradm " + name + ", to watch it"
			if len(away) > 0 {
				next = "start clusterd there; or clusteradm " + name + " --without " + strings.Join(away, " --without ")
			}
			return k, api.Errorf(api.CodeTimeout, next,
				"the change of the keys is not done yet%s; it goes on by itself, and the old keys count until then",
				waitsFor(k))
		}
		if now, err := get[api.KeyChange](ctx, a, api.PathKeys); err == nil { // a leader may be on its way
			k = now
		}
	}
	return k, nil
}

func waitsFor(k api.KeyChange) string {
	var s []string
	for _, w := range k.Waiting {
		t := clean(w.Node)
		if w.Away {
			t += " (away)"
		} else if w.Why != "" {
			t += " (" + clean(w.Why) + ")"
		}
		s = append(s, t)
	}
	if len(s) == 0 {
		return ""
	}
	return ": it waits for " + strings.Join(s, ", ")
}

func (a *app) certificateCmd() *cobra.Command {
	c := a.verb("certificate NAME DIR", "make the certificate of an administrator on another machine",
		func(ctx context.Context, args []string) error {
			name, dir := args[0], args[1]
			if old, err := os.ReadDir(dir); err == nil && len(old) > 0 {
				return api.Errorf(api.CodeExists, "clusteradm cluster certificate "+name+" DIR, with a new folder",
					"%s is not empty", dir)
			}
			csr, key, err := pki.NewCSR(name)
			if err != nil {
				return err
			}
			got, err := post[api.Certificate](ctx, a, api.PathCertificate,
				api.CertificateRequest{Name: name, CSR: string(csr)})
			if err != nil {
				return err
			}
			if err := pki.SaveFiles(dir, []byte(got.Cert), key, []byte(got.CAs)); err != nil {
				return err
			}
			if a.format == "json" || a.format == "yaml" {
				got.APIVersion = api.Version
				return a.writeDoc(a.Out, got)
			}
			fmt.Fprintf(a.Out, "%s has the certificate and key of administrator %s, good until %s\n", dir, name,
				got.Ends.Format(time.DateOnly))
			return nil
		})
	c.Long = `Make a certificate with which clusteradm works from a machine that is no node. DIR is a new
folder; move it there, and keep node.key secret: who has it may do everything.

It cannot be taken back alone. clusteradm cluster rotate-keys ends all of them.`
	c.Example = "  clusteradm cluster certificate alice ./alice\n  clusteradm --addr n1:7420 --certs ./alice status"
	return c
}
