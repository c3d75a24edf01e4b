package api

import "time"

// PathReceivers is the path of the receivers of notifications.
const PathReceivers = "/v1/receivers"

// These are the routes for the receivers of notifications.
var (
	RouteListReceivers = declare[None, List[Receiver]]("GET", PathReceivers, ForReaders, watched,
		"lists the receivers of notifications; omits the secrets")
	RouteGetReceiver = declare[ByName, Receiver]("GET", PathReceivers+"/{name}", ForReaders, view, "omits the secrets")
	RouteAddReceiver = declare[ReceiverAdd, Receiver]("POST", PathReceivers, ForAdmins, privileged,
		"does not contact the receiver")
	RouteRemoveReceiver = declare[ByName, Done]("DELETE", PathReceivers+"/{name}", ForAdmins, destructive,
		"discards the queued notifications")
	RouteTestReceiver = declare[ByName, Done]("POST", PathReceivers+"/{name}/test", ForAdmins, routine,
		"returns when the receiver has accepted a test notification from the leader")
)

// The types of receivers.
const (
	ReceiverWebhook = "webhook"
	ReceiverEmail   = "email"
)

// The formats in which a webhook receives notifications.
const (
	WebhookJSON    = "json"    // the document Notification
	WebhookSlack   = "slack"   // a message for Slack, Mattermost or Google Chat
	WebhookTeams   = "teams"   // an Adaptive Card for a workflow of Microsoft Teams
	WebhookDiscord = "discord" // a message for Discord
	WebhookText    = "text"    // plain text, for example for ntfy
)

// The ways to protect the connection to a mail server.
const (
	MailStartTLS = "starttls" // STARTTLS is required (RFC 3207)
	MailTLS      = "tls"      // implicit TLS (RFC 8314)
	MailNoTLS    = "none"
)

// MailSettings describes how a receiver of the type ReceiverEmail is reached.
type MailSettings struct {
	Address string   `json:"address" yaml:"address" audit:"address"`          // HOST or HOST:PORT of the SMTP server
	TLS     string   `json:"tls,omitempty" yaml:"tls,omitempty" audit:"show"` // the default is tls for port 465, and otherwise starttls
	From    string   `json:"from" yaml:"from" audit:"show"`
	To      []string `json:"to" yaml:"to" audit:"show"`
	User    string   `json:"user,omitempty" yaml:"user,omitempty" audit:"show"`
}

// ReceiverAdd adds a receiver of notifications.
type ReceiverAdd struct {
	Name string `json:"name" audit:"show"`
	Type string `json:"type" audit:"show"` // webhook or email
	// Replace allows the request to replace the settings of an existing receiver. The receiver keeps
	// its queue, and is not notified again of the problems that it knows.
	Replace bool `json:"replace,omitempty"`
	// MinSeverity is degraded (the default) or faulted.
	MinSeverity Health `json:"min_severity,omitempty" audit:"show"`
	// Delay is how long a problem must last, or be over, before it is reported. The default is 30 s.
	Delay time.Duration `json:"delay_ns,omitempty"`
	// CA holds the PEM certificates that the server's certificate is verified with, instead of the
	// system's.
	CA string `json:"ca,omitempty" maxlen:"65536"`

	URL   string `json:"url,omitempty"`   // of a webhook; it is a secret
	Token string `json:"token,omitempty"` // bearer token of a webhook
	// Format is the format of a webhook: json (the default), slack, teams, discord or text.
	Format string `json:"format,omitempty" audit:"show"`

	Mail     *MailSettings `json:"mail,omitempty"`
	Password string        `json:"password,omitempty"` // of Mail.User
}

// Receiver describes a receiver of notifications without its secrets.
type Receiver struct {
	Name        string        `json:"name" yaml:"name"`
	Type        string        `json:"type" yaml:"type"`
	MinSeverity Health        `json:"min_severity" yaml:"min_severity"`
	Delay       time.Duration `json:"delay_ns" yaml:"delay_ns"`
	CustomCA    bool          `json:"custom_ca" yaml:"custom_ca"`
	Mail        *MailSettings `json:"mail,omitempty" yaml:"mail,omitempty"`
	// Format is the format of a webhook.
	Format string `json:"format,omitempty" yaml:"format,omitempty"`

	// Open counts the problems that were reported to the receiver and have not been resolved.
	Open int `json:"open" yaml:"open"`
	// Queued counts the notifications that the receiver has not accepted yet.
	Queued        int       `json:"queued" yaml:"queued"`
	LastDelivered time.Time `json:"last_delivered,omitzero" yaml:"last_delivered,omitempty"`
	// Error is set while deliveries fail.
	Error string `json:"error,omitempty" yaml:"error,omitempty"`

	// Warning is set only in the response to a change, and Changed only in the response to an edit.
	Warning string `json:"warning,omitempty" yaml:"warning,omitempty"`
	Changed *bool  `json:"changed,omitempty" yaml:"changed,omitempty"`
}

// The values of Notification.Status.
const (
	NotificationFiring   = "firing"   // at least one problem is new
	NotificationResolved = "resolved" // problems have cleared, and none is new
	NotificationTest     = "test"
)

// Notification is the document that a webhook with the format json receives.
type Notification struct {
	APIVersion string `json:"apiVersion"`
	// ID is the same in every attempt to deliver this notification.
	ID      string    `json:"id"`
	Status  string    `json:"status"`
	Time    time.Time `json:"time"`
	Cluster string    `json:"cluster"`
	UUID    string    `json:"uuid"`   // of the cluster
	Node    string    `json:"node"`   // the node that created the notification
	Health  Health    `json:"health"` // of the cluster at Time
	Title   string    `json:"title,omitempty"`
	// Text is the whole notification for people, escaped as Slack requires.
	Text     string            `json:"text,omitempty"`
	Firing   []NotifiedProblem `json:"firing"`
	Resolved []NotifiedProblem `json:"resolved"`
	// FiringOmitted and ResolvedOmitted count the problems that did not fit into the lists.
	FiringOmitted   int `json:"firing_omitted,omitempty"`
	ResolvedOmitted int `json:"resolved_omitted,omitempty"`
}

// NotifiedProblem is a problem in a Notification. A resolved problem has no cause and no remedy.
type NotifiedProblem struct {
	Problem
	Since time.Time `json:"since"`
	// Recurrences counts how often in a row the problem has returned within an hour after it was
	// resolved.
	Recurrences int `json:"recurrences,omitempty"`
}
