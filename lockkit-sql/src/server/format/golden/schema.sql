CREATE TABLE IF NOT EXISTS "lockkit_claims" (
  name bytea PRIMARY KEY, -- the key, in UTF-8
  mode bigint NOT NULL, -- 0 exclusive, -1 shared, n > 0 permit of n
  claims text COLLATE "C" NOT NULL, -- 'token ends since fence label;' for each claim
  ends bigint NOT NULL, -- latest expiry of any claim, in Unix microseconds
  since bigint NOT NULL, -- time of the last grant
  closed bigint NOT NULL DEFAULT 0, -- a waiting writer blocks new readers until this time
  closer text COLLATE "C" NOT NULL DEFAULT '', -- the token of that writer
  waited bigint NOT NULL DEFAULT 0 -- releases send notifications until this time
);
CREATE SEQUENCE IF NOT EXISTS "lockkit_claims_fence";
CREATE TABLE IF NOT EXISTS `lockkit_claims` (
  name VARBINARY(512) NOT NULL PRIMARY KEY, -- the key, in UTF-8
  mode BIGINT NOT NULL, -- 0 exclusive, -1 shared, n > 0 permit of n
  claims LONGBLOB NOT NULL, -- 'token ends since fence label;' for each claim
  ends BIGINT NOT NULL, -- latest expiry of any claim, in Unix microseconds
  since BIGINT NOT NULL, -- time of the last grant
  closed BIGINT NOT NULL DEFAULT 0, -- a waiting writer blocks new readers until this time
  closer VARBINARY(32) NOT NULL DEFAULT '', -- the token of that writer
  fence BIGINT NOT NULL -- fencing token of the last grant
) ENGINE = InnoDB, ROW_FORMAT = DYNAMIC;
CREATE TABLE IF NOT EXISTS "lockkit_versions" (
  name bytea PRIMARY KEY, -- the key, in UTF-8
  version bigint NOT NULL, -- the fencing token, which increases with each grant
  token text COLLATE "C" NOT NULL, -- token of the holder, empty after release
  label text COLLATE "C" NOT NULL, -- hex-encoded
  since bigint NOT NULL, -- time of the grant, in Unix microseconds
  ends bigint NOT NULL -- expiry
);
CREATE TABLE IF NOT EXISTS `lockkit_versions` (
  name VARBINARY(512) NOT NULL PRIMARY KEY, -- the key, in UTF-8
  version BIGINT NOT NULL, -- the fencing token, which increases with each grant
  token VARBINARY(32) NOT NULL, -- token of the holder, empty after release
  label BLOB NOT NULL, -- hex-encoded
  since BIGINT NOT NULL, -- time of the grant, in Unix microseconds
  ends BIGINT NOT NULL -- expiry
) ENGINE = InnoDB, ROW_FORMAT = DYNAMIC;
