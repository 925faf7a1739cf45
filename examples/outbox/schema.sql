CREATE TABLE outbox (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    -- The message's unique name. Unlike `id`, it differs between databases.
    name text NOT NULL DEFAULT gen_random_uuid(),
    body text NOT NULL
);
