CREATE TABLE IF NOT EXISTS "lockkit_rows" (
  name bytea NOT NULL, -- the key, in UTF-8
  part bigint NOT NULL, -- 0 fencing counter, 1 lock row, 2 and up permit slots
  fence bigint NOT NULL, -- last fencing token (part 0) or permit limit (part 1)
  used timestamptz NOT NULL, -- time of creation or of the last fencing token
  closed timestamptz NOT NULL DEFAULT '-infinity', -- a waiting writer blocks new readers until this time
  PRIMARY KEY (name, part)
);
CREATE SEQUENCE IF NOT EXISTS "lockkit_rows_fence";
CREATE TABLE IF NOT EXISTS `lockkit_rows` (
  name VARBINARY(512) NOT NULL, -- the key, in UTF-8
  part BIGINT NOT NULL, -- 0 fencing counter, 1 lock row, 2 and up permit slots
  fence BIGINT NOT NULL, -- last fencing token (part 0) or permit limit (part 1)
  used BIGINT NOT NULL, -- time of creation or of the last fencing token, in Unix seconds
  PRIMARY KEY (name, part),
  KEY (used)
) ENGINE = InnoDB, ROW_FORMAT = DYNAMIC;
