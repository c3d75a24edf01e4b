package api

// These are the paths for copying the contents of volumes out of and into the cluster.
const (
	PathExports = "/v1/exports"
	PathImports = "/v1/imports"
)

// Limits of one request of an export or an import, in bytes.
const (
	MaxTransfer    = 4 << 20 // of data
	MaxExtentRange = 1 << 30 // of the range whose extents are listed
)

// The kinds of tasks for images.
const (
	TaskExport TaskKind = "export" // reads a snapshot into an image, or serves it over NBD
	TaskImport TaskKind = "import" // fills a new volume from an image
)

const (
	pathExport = PathExports + "/{id}"
	pathImport = PathImports + "/{id}"
)

// These are the routes for exports and imports.
var (
	RouteBeginExport = declare[ExportCreate, Export]("POST", PathExports, ForOperators, privileged,
		"opens a snapshot for reading")
	RouteReadExport = declare[ExportRange, RawBody]("GET", pathExport+"/data", ForOperators, exportRead.kind(KindBytes),
		"returns ?length=N bytes, at most 4 MiB, from ?offset=N; both are multiples of the block size")
	RouteListExportAllocated = declare[ExportRange, ByteRanges]("GET", pathExport+"/allocated", ForOperators, exportRead,
		"lists the ranges with data within ?length=N bytes, at most 1 GiB, from ?offset=N; the rest is zeroes")
	RouteListExportChanged = declare[ExportRange, ByteRanges]("GET", pathExport+"/changed", ForOperators, exportRead,
		"lists the ranges that may differ from the other snapshot within ?length=N bytes, at most 1 GiB, from ?offset=N")
	RouteReportExportProgress = declare[Identified[ExportProgress], Done]("POST", pathExport+"/progress", ForOperators,
		routine.audit(AuditNever).kind(KindProgress),
		"keeps the export's task and its temporary snapshot for three more minutes")
	RouteEndExport = declare[ByID, Done]("DELETE", pathExport, ForOperators, destructive,
		"removes the export's task and its temporary snapshot")

	RouteBeginImport = declare[ImportCreate, Volume]("POST", PathImports, ForOperators, routine,
		"creates a volume of zeroes that hosts cannot use yet; the volume's UUID is the ID of the import")
	RouteWriteImport = declare[ImportWrite, Done]("POST", pathImport+"/data", ForOperators,
		routine.audit(AuditNever).kind(KindBytes),
		"writes the body, at most 4 MiB, durably at ?offset=N; a block may be written again only with the same bytes")
	RouteFinishImport = declare[ByID, Volume]("POST", pathImport+"/finish", ForOperators, routine,
		"returns when hosts can use the volume")
	RouteAbortImport = declare[ByID, Done]("DELETE", pathImport, ForOperators, destructive,
		"erases the volume of an unfinished import")
	RouteAcceptVolume = declare[ByName, Done]("POST", PathVolumes+"/{name}/accept", ForAdmins, privileged,
		"lets hosts use a volume whose import or restore was interrupted or abandoned")
)

// ExportRange names a range of an export. Its bounds are multiples of the block size.
type ExportRange struct {
	ID string `path:"id"`
	// Offset is the start of the range in bytes.
	Offset int64 `query:"offset,required"`
	// Length is the size of the range in bytes.
	Length int64 `query:"length,required"`
}

// ImportWrite names the place to which an import writes the body of the request.
type ImportWrite struct {
	ID string `path:"id"`
	// Offset is the position in bytes, which is a multiple of the block size.
	Offset int64 `query:"offset,required"`
}

// exportRead has the rules of the routes that read an export. They are closed to browsers, because
// the console never needs the data of a volume.
var exportRead = view.browser(BrowserNever)

// ExportCreate is the request to open a snapshot for reading.
type ExportCreate struct {
	Volume string `json:"volume" audit:"show"`
	// Snapshot is the name of the snapshot. If it is empty, the cluster takes a temporary snapshot.
	Snapshot string `json:"snapshot,omitempty" audit:"show"`
	// Since is the name of the snapshot to which the changed ranges refer, if they are needed.
	Since     string `json:"since,omitempty" audit:"show"`
	RequestID string `json:"request_id,omitempty" audit:"show"`
}

// Export is a snapshot that is open for reading.
type Export struct {
	// ID is valid at every node for as long as the snapshot exists.
	ID       string `json:"id"`
	Volume   string `json:"volume"`
	Snapshot string `json:"snapshot"`
	Since    string `json:"since,omitempty"`
	// Encrypted is set if the volume is encrypted at rest. The exported data never is.
	Encrypted bool `json:"encrypted,omitempty"`
	// Temporary is set if the snapshot is removed when the export ends.
	Temporary bool  `json:"temporary,omitempty"`
	Size      int64 `json:"size"`       // bytes
	BlockSize int   `json:"block_size"` // bytes
}

// ExportProgress reports that the client of an export is still running.
type ExportProgress struct {
	// Done is the offset that the client has reached, or 0 if the client does not read in order.
	Done int64 `json:"done,omitempty"`
}

// ByteRange is a part of a volume.
type ByteRange struct {
	Offset int64 `json:"offset"`
	Length int64 `json:"length"`
}

// ByteRanges lists parts of a volume in ascending order.
type ByteRanges struct {
	Ranges []ByteRange `json:"ranges"`
}

// ImportCreate is the request to create a volume that the client then fills.
type ImportCreate struct {
	// Volume describes the new volume. Store and IfNotExists are not allowed.
	Volume VolumeCreate `json:"volume"`
	// File names the image in the list of tasks.
	File string `json:"file,omitempty" audit:"show"`
}
