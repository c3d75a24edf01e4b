package api

import "time"

// These are the routes that change some settings of an object. A field that a request omits keeps its
// value, and the field Changed of the response reports whether anything has changed.
var (
	// RouteEditSchedule has the rules of both a removal and a creation, because it can expire snapshots.
	RouteEditSchedule = declare[Named[ScheduleEdit], Schedule]("POST", PathSchedules+"/{name}", ForOperators,
		critical, "fields that are left out are kept; "+textSaves)
	RouteEditReceiver = declare[Named[ReceiverEdit], Receiver]("POST", PathReceivers+"/{name}", ForAdmins,
		privileged, "fields that are left out are kept")
	RouteEditRepository = declare[Named[RepositoryEdit], Repository]("POST", pathRepository, ForAdmins, privileged,
		"fields that are left out are kept; the location must hold the same repository")
)

// ScheduleEdit changes a schedule. The kind of its job cannot change.
type ScheduleEdit struct {
	When     *string `json:"when,omitempty" audit:"show"`
	TimeZone *string `json:"time_zone,omitempty" audit:"show"`
	JobEdit
}

// JobEdit changes the parameters of a schedule's job. Each field has the meaning that it has in
// SnapshotJob, BackupSchedule, ScrubJob or SaveJob, and a field that the job does not have is an error.
// If Volumes, Selector or Service is not empty, it replaces the other two.
type JobEdit struct {
	Volumes   *[]string      `json:"volumes,omitempty" audit:"show"`
	Selector  *string        `json:"selector,omitempty" audit:"show"`
	Tenant    *string        `json:"tenant,omitempty" audit:"show"`
	Service   *string        `json:"service,omitempty" audit:"show"`
	MaxFreeze *time.Duration `json:"max_freeze_ns,omitempty"`
	Together  *bool          `json:"together,omitempty"`

	Keep        *int `json:"keep,omitempty"`
	KeepHourly  *int `json:"keep_hourly,omitempty"`
	KeepDaily   *int `json:"keep_daily,omitempty"`
	KeepWeekly  *int `json:"keep_weekly,omitempty"`
	KeepMonthly *int `json:"keep_monthly,omitempty"`
	KeepYearly  *int `json:"keep_yearly,omitempty"`

	Repository *string `json:"repository,omitempty" audit:"show"`
	FullEvery  *int    `json:"full_every,omitempty"`
	Verify     *bool   `json:"verify,omitempty"`
	NoSave     *bool   `json:"no_save,omitempty"`
	Rate       *int64  `json:"rate,omitempty"`
	Parallel   *int    `json:"parallel,omitempty"`

	Directory      *string   `json:"directory,omitempty" audit:"show"`
	PassphraseFile *string   `json:"passphrase_file,omitempty" audit:"show"`
	Nodes          *[]string `json:"nodes,omitempty" audit:"show"`
}

// ReceiverEdit changes a receiver. Each field has the meaning that it has in ReceiverAdd or MailSettings,
// and an empty value removes the setting or selects its default. The type cannot change.
type ReceiverEdit struct {
	MinSeverity *Health        `json:"min_severity,omitempty" audit:"show"`
	Delay       *time.Duration `json:"delay_ns,omitempty"`
	CA          *string        `json:"ca,omitempty" maxlen:"65536"`

	// URL requires Token, which may be empty, if the URL changes and a token is stored.
	URL    *string `json:"url,omitempty"`
	Token  *string `json:"token,omitempty"`
	Format *string `json:"format,omitempty" audit:"show"`

	// Address and User require Password if they change and a password is stored. An empty User also
	// removes the password.
	Address  *string   `json:"address,omitempty" audit:"address"`
	User     *string   `json:"user,omitempty" audit:"show"`
	Password *string   `json:"password,omitempty"`
	TLS      *string   `json:"tls,omitempty" audit:"show"`
	From     *string   `json:"from,omitempty" audit:"show"`
	To       *[]string `json:"to,omitempty" audit:"show"`
}

// RepositoryEdit changes how the cluster reaches a repository. Each field has the meaning that it has in
// RepositoryAdd, and an empty value removes the setting.
type RepositoryEdit struct {
	// Location requires AccessKey and SecretKey if it names another server. A directory removes the
	// settings for S3.
	Location *string   `json:"location,omitempty" audit:"address"`
	Nodes    *[]string `json:"nodes,omitempty" audit:"show"`
	// AccessKey and SecretKey must be given together. They replace the session token too.
	AccessKey    *string `json:"access_key,omitempty"`
	SecretKey    *string `json:"secret_key,omitempty"`
	SessionToken *string `json:"session_token,omitempty" maxlen:"16384"`
	Region       *string `json:"region,omitempty" audit:"show"`
	CA           *string `json:"ca,omitempty" maxlen:"65536"`
	// Proxy requires AccessKey and SecretKey if it names another proxy.
	Proxy         *string `json:"proxy,omitempty" audit:"address"`
	VirtualHosted *bool   `json:"virtual_hosted,omitempty"`
}
