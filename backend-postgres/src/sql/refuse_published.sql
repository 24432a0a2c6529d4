-- A logical subscriber stops at the first row of a table or column that it lacks, and so does all else that it replicates.
published := array_to_string(ARRAY(
    SELECT DISTINCT p.pubname FROM pg_publication_tables AS p
     WHERE cardinality(changed) > 0 AND p.schemaname = '{schema}' AND p.tablename::text = ANY (changed)), ', ');
IF published <> '' AND current_setting('leasehold_schema.subscribers_ready', true) IS DISTINCT FROM 'on' THEN
    RAISE EXCEPTION 'nothing was changed: a new table or column in the schema {schema} would stop the subscribers of the publication %', published
          USING ERRCODE = 'LH005',
                HINT = 'Apply the output of `leasehold init --print` to each subscriber first. Then apply it here, after SET leasehold_schema.subscribers_ready=on';
END IF;
