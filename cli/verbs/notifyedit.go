package verbs

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) notifyEditCmd() *cobra.Command {
	c := a.verb("edit NAME", "Change settings of a receiver", nil)
	refuseURLArguments(c)
	c.Long = `Change the given settings of a receiver, and keep its other settings, its secrets
and its queue. The flags are those of "notify add" for the receiver's type.

A stored secret is never sent to another destination. A new URL therefore needs
--token-file or --unset token, if the webhook has a token. A new --server or --user
needs --password-file.`
	c.Example = `  clusteradm notify edit chat --format teams --min-severity faulted
  clusteradm notify edit ops --to ops@example.com --to oncall@example.com`
	f := c.Flags()
	severity := f.String("min-severity", "", "report only problems of at least this severity: degraded or faulted")
	delay := f.Duration("delay", 0, "report a problem only when it has lasted this long, from 1s to 1h")
	caFile := f.String("ca-file", "", "verify the server with the PEM certificates in this file instead of the system's")
	format := webhookFormatFlag(c, "")
	urlFile := f.String("url-file", "", "read the URL of a webhook from this file (- for the standard input)")
	tokenFile := f.String("token-file", "", "send the token in this file as a bearer token")
	server := f.String("server", "", "SMTP server as HOST[:PORT]")
	tls := f.String("tls", "", "protect the connection with starttls, tls or none; the port changes only with --server")
	from := f.String("from", "", "address of the sender")
	to := f.StringArray("to", nil, "address of a recipient; repeat the flag for each recipient, to replace the list")
	user := f.String("user", "", "log in to the SMTP server with this user name")
	passwordFile := f.String("password-file", "", "read the password from this file (- for the standard input)")
	texts := []string{"min-severity", "ca-file", "url-file", "token-file", "server", "tls", "from", "user", "password-file"}
	onlyOnce(c, append(texts, "delay")...)
	unsetNames := unsetFlag(c, map[string]string{"ca": "ca-file", "token": "token-file", "user": "user"})

	c.RunE = func(c *cobra.Command, args []string) error {
		unset, err := unsetNames()
		if err != nil {
			return err
		}
		if err := refuseEmptyFlags(c, append(texts, "format")...); err != nil {
			return err
		}
		switch {
		case f.Changed("delay") && *delay <= 0:
			return flagUsage(c, "--delay must be between 1s and 1h")
		case strings.Contains(*urlFile, "://"):
			return flagUsage(c, "--url-file must name a file that contains the URL")
		case *urlFile == "-" && *tokenFile == "-":
			return flagUsage(c, "the URL and the token cannot both be read from the standard input")
		}
		q := api.ReceiverEdit{MinSeverity: ifGiven(c, "min-severity", (*api.Health)(severity)), Delay: ifGiven(c, "delay", delay),
			CA: orEmpty(nil, unset["ca"]), Format: ifGiven(c, "format", format), Token: orEmpty(nil, unset["token"]),
			Address: ifGiven(c, "server", server), TLS: ifGiven(c, "tls", tls), From: ifGiven(c, "from", from), To: ifGiven(c, "to", to),
			User: orEmpty(ifGiven(c, "user", user), unset["user"])}
		for _, x := range []struct {
			file string
			to   **string
		}{{*urlFile, &q.URL}, {*tokenFile, &q.Token}, {*passwordFile, &q.Password}} {
			if x.file == "" {
				continue
			}
			secret, err := a.readSecret(c.Context(), commandName(c), x.file)
			if err != nil {
				return err
			}
			*x.to = &secret
		}
		if *caFile != "" {
			pem, err := readCAFile(c, *caFile)
			if err != nil {
				return err
			}
			q.CA = &pem
		}
		if q == (api.ReceiverEdit{}) {
			return nothingToEdit(c)
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		r, err := call(ctx, a, api.RouteEditReceiver, withName(args[0], q))
		if err != nil {
			return err
		}
		a.warn(r.Warning)
		return printEdited(a, r, receiverView(), r.Changed)
	}
	return c
}
