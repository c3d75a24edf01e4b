package api

// RouteRenameVolume renames a volume.
var RouteRenameVolume = declare[Named[VolumeRename], Volume]("POST", PathVolumes+"/{name}/rename", ForOperators, routine,
	"refused while a host has attached the volume as a disk, or a service refers to it by name")

// VolumeRename changes the name of a volume. Its UUID and SCSI identity stay the same.
type VolumeRename struct {
	To string `json:"to" audit:"show"`
}
