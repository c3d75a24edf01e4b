package verbs

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func init() { noun((*app).notifyCmd) }

// maxCAFile limits the file of --ca-file, in bytes.
const maxCAFile = 64 << 10

func receiverView() view[api.Receiver] {
	mail := func(field func(*api.MailSettings) string) func(api.Receiver) string {
		return func(r api.Receiver) string {
			if r.Mail == nil {
				return "-"
			}
			return dash(field(r.Mail))
		}
	}
	return view[api.Receiver]{
		kind: "Receiver",
		name: func(r api.Receiver) string { return r.Name },
		cols: []col[api.Receiver]{
			{head: "NAME", cell: func(r api.Receiver) string { return r.Name }},
			{head: "TYPE", cell: func(r api.Receiver) string { return r.Type }},
			{head: "FORMAT", wide: true, cell: func(r api.Receiver) string { return dash(r.Format) }},
			{head: "STATE", state: true, cell: func(r api.Receiver) string { return either(r.Error == "", "ok", "failing") }},
			{head: "MIN SEVERITY", cell: func(r api.Receiver) string { return string(r.MinSeverity) }},
			{head: "DELAY", wide: true, cell: func(r api.Receiver) string { return r.Delay.String() }},
			{head: "OPEN PROBLEMS", wide: true, right: true, cell: func(r api.Receiver) string { return strconv.Itoa(r.Open) }},
			{head: "QUEUED", right: true, cell: func(r api.Receiver) string { return strconv.Itoa(r.Queued) }},
			{head: "LAST DELIVERED", cell: func(r api.Receiver) string { return when(r.LastDelivered) }},
			{head: "TO", cell: mail(func(m *api.MailSettings) string { return join(m.To) })},
			{head: "FROM", wide: true, cell: mail(func(m *api.MailSettings) string { return m.From })},
			{head: "SERVER", wide: true, cell: mail(func(m *api.MailSettings) string { return m.Address })},
			{head: "TLS", wide: true, cell: mail(func(m *api.MailSettings) string { return m.TLS })},
			{head: "USER", wide: true, cell: mail(func(m *api.MailSettings) string { return m.User })},
			{head: "CA", wide: true, cell: func(r api.Receiver) string { return either(r.CustomCA, "custom", "system") }},
			{head: "ERROR", wide: true, cell: func(r api.Receiver) string { return dash(r.Error) }},
		},
	}
}

func (a *app) notifyCmd() *cobra.Command {
	list := a.listVerb("list", "List the receivers of notifications", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListReceivers)
		if err != nil {
			return err
		}
		return printList(a, l, receiverView())
	})
	show := a.verb("show NAME", "Show a receiver and the state of its deliveries", func(ctx context.Context, args []string) error {
		r, err := call(ctx, a, api.RouteGetReceiver, api.ByName{Name: args[0]})
		if err != nil {
			return err
		}
		return printOne(a, r, receiverView())
	})
	remove := a.deleteVerb("remove NAME", "Remove a receiver and its queued notifications", byName(api.RouteRemoveReceiver))
	test := a.verb("test NAME", "Send a test notification from the leader", func(ctx context.Context, args []string) error {
		d, err := call(ctx, a, api.RouteTestReceiver, api.ByName{Name: args[0]})
		if err != nil {
			return err
		}
		return a.printDone(d, "")
	})
	edit := a.notifyEditCmd()
	for _, c := range []*cobra.Command{show, edit, remove, test} {
		c.ValidArgsFunction = complete(a, api.RouteListReceivers, func(r api.Receiver) string { return r.Name })
	}
	add := a.group(&cobra.Command{Use: "add", Short: "Add a receiver of notifications"},
		a.notifyAddWebhookCmd(), a.notifyAddEmailCmd())
	return a.group(&cobra.Command{Use: "notify", Short: "Manage notifications by webhook and e-mail",
		Long: `Manage the receivers of notifications. The cluster notifies each receiver once of
every problem that status shows, and again when the problem has cleared.`},
		add, list, show, edit, remove, test)
}

// refuseURLArguments makes a command refuse a URL among its arguments without quoting it, as an ordinary error would.
func refuseURLArguments(c *cobra.Command) {
	checkArgs := c.Args
	c.Args = func(c *cobra.Command, args []string) error {
		if strings.Contains(strings.Join(args, " "), "://") {
			return flagUsage(c, "a URL is not accepted as an argument, because it may be a secret")
		}
		return checkArgs(c, args)
	}
}

// readCAFile returns the text of a receiver's --ca-file.
func readCAFile(c *cobra.Command, path string) (string, error) {
	pem, err := textfile.ReadFile(path, maxCAFile)
	if err != nil {
		return "", fileError(commandName(c), err)
	}
	if len(pem) == 0 {
		return "", usagef("", "%s: %s is empty", commandName(c), path)
	}
	return string(pem), nil
}

// webhookFormatFlag adds the flag --format. The note follows its description.
func webhookFormatFlag(c *cobra.Command, note string) *string {
	format := c.Flags().String("format", "", "format of the webhook's messages: json, slack, teams, discord or text"+note)
	onlyOnce(c, "format")
	formats := []string{api.WebhookJSON, api.WebhookSlack, api.WebhookTeams, api.WebhookDiscord, api.WebhookText}
	_ = c.RegisterFlagCompletionFunc("format", cobra.FixedCompletions(formats, cobra.ShellCompDirectiveNoFileComp)) // the flag exists
	return format
}

// receiverAddCmd returns the command that adds one type of receiver. The function prepare completes
// the request. It runs before the time limit starts, because it may prompt for a secret.
func (a *app) receiverAddCmd(kind, short string, prepare func(context.Context, *api.ReceiverAdd) error) *cobra.Command {
	q := api.ReceiverAdd{Type: kind}
	var caFile string
	c := a.verb(kind+" NAME", short, nil)
	refuseURLArguments(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		q.Name = args[0]
		for _, name := range []string{"ca-file", "min-severity", "url-file", "token-file", "password-file", "user", "tls", "format"} {
			if f := c.Flags().Lookup(name); f != nil && f.Changed && f.Value.String() == "" {
				return usagef(c.CommandPath()+" --help", "%s: --%s is empty", commandName(c), name)
			}
		}
		if c.Flags().Changed("delay") && q.Delay <= 0 {
			return usagef("", "%s: invalid --delay %v: must be between 1s and 1h", commandName(c), q.Delay)
		}
		if caFile != "" {
			var err error
			if q.CA, err = readCAFile(c, caFile); err != nil {
				return err
			}
		}
		if err := prepare(c.Context(), &q); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		r, err := call(ctx, a, api.RouteAddReceiver, q)
		if err != nil {
			return err
		}
		a.warn(r.Warning)
		if a.format == "table" {
			fmt.Fprintf(a.Err, "receiver %s is configured\nnext: %s\n", clean(r.Name), advice.Run("notify test %s", r.Name))
			return nil
		}
		return printOne(a, r, receiverView())
	}
	f := c.Flags()
	f.StringVar((*string)(&q.MinSeverity), "min-severity", "",
		"report only problems of at least this severity: degraded (default) or faulted")
	f.DurationVar(&q.Delay, "delay", 0, "report a problem only when it has lasted this long, from 1s to 1h (default 30s)")
	f.StringVar(&caFile, "ca-file", "", "verify the server with the PEM certificates in this file instead of the system's")
	f.BoolVar(&q.Replace, "replace", false, "replace all settings of the receiver if it exists")
	onlyOnce(c, "min-severity", "ca-file")
	return c
}

func (a *app) notifyAddWebhookCmd() *cobra.Command {
	const name = "notify add webhook"
	var urlFile, tokenFile string
	var format *string
	c := a.receiverAddCmd(api.ReceiverWebhook, "Add a webhook that receives notifications",
		func(ctx context.Context, q *api.ReceiverAdd) (err error) {
			q.Format = *format
			if strings.Contains(urlFile, "://") {
				return usagef("", "%s: --url-file must name a file that contains the URL", name)
			}
			if tokenFile == "-" && (urlFile == "" || urlFile == "-") {
				return usagef("", "%s: the URL and the token cannot both be read from the standard input", name)
			}
			if f, ok := a.In.(*os.File); ok && urlFile == "" && isTerminal(f) {
				q.URL, err = a.readHidden(ctx, f, "URL: ")
			} else {
				q.URL, err = a.readSecret(ctx, name, urlFile)
			}
			if err == nil && tokenFile != "" {
				q.Token, err = a.readSecret(ctx, name, tokenFile)
			}
			return err
		})
	c.Long = `Add a webhook. The cluster posts each notification to its URL in one of these formats:

  json      a document with all details, for programs
  slack     a message for Slack, Mattermost or Google Chat
  teams     a card for a workflow of Microsoft Teams
  discord   a message for Discord
  text      plain text, for example for ntfy

The URL is a secret, so it is read from a file, from the standard input or from
a prompt, and is never shown again.`
	c.Example = "  clusteradm notify add webhook chat --url-file /root/chat.url --format slack"
	format = webhookFormatFlag(c, " (default: json)")
	c.Flags().StringVar(&urlFile, "url-file", "", "read the URL from this file (- for the standard input)")
	c.Flags().StringVar(&tokenFile, "token-file", "", "send the token in this file as a bearer token")
	onlyOnce(c, "url-file", "token-file")
	return c
}

func (a *app) notifyAddEmailCmd() *cobra.Command {
	const name = "notify add email"
	var m api.MailSettings
	var passwordFile string
	c := a.receiverAddCmd(api.ReceiverEmail, "Add recipients that receive notifications by e-mail",
		func(ctx context.Context, q *api.ReceiverAdd) (err error) {
			switch q.Mail = &m; {
			case m.Address == "" || m.From == "" || len(m.To) == 0:
				return usagef(advice.Run("%s --help", name), "%s: --server, --from and --to are required", name)
			case m.User != "":
				q.Password, err = a.readSecret(ctx, name, passwordFile)
			case passwordFile != "":
				return usagef(advice.Run("%s --help", name), "%s: --password-file requires --user", name)
			}
			return err
		})
	c.Long = `Add an e-mail receiver. The cluster submits each notification to an SMTP server.
With --user, the password is read from a file, from the standard input or from a
prompt. A password is never sent without TLS.`
	c.Example = "  clusteradm notify add email ops --server smtp.example.com --from san@example.com --to ops@example.com \\\n" +
		"    --user san --password-file /root/smtp.password"
	f := c.Flags()
	f.StringVar(&m.Address, "server", "", "SMTP server as HOST[:PORT] (default port: 587, or 465 for tls and 25 for none)")
	f.StringVar(&m.TLS, "tls", "", "protect the connection with starttls, tls or none (default: tls on port 465, else starttls)")
	f.StringVar(&m.From, "from", "", "address of the sender")
	f.StringArrayVar(&m.To, "to", nil, "address of a recipient; repeat the flag for each recipient")
	f.StringVar(&m.User, "user", "", "log in to the server with this user name")
	f.StringVar(&passwordFile, "password-file", "", "read the password from this file (- for the standard input)")
	onlyOnce(c, "server", "tls", "from", "user", "password-file")
	return c
}
