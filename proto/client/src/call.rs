//! Macros that call a generated client through [`crate::Client::call`].

/// One call of a generated client, with its retries. A slow call adds the time for one attempt.
#[macro_export]
macro_rules! call {
    ($client:expr, $what:expr, $service:ident . $method:ident ( $request:expr )) => {{
        let request = $request;
        let attempt = |link| {
            let request = request.clone();
            async move { $service::new(link).$method(request).await }
        };
        $client.call($what, attempt).await
    }};
    ($client:expr, $what:expr, $service:ident . $method:ident ( $request:expr ), $attempt_max:expr) => {{
        let request = $request;
        let attempt = |link| {
            let request = request.clone();
            async move { $service::new(link).$method(request).await }
        };
        $client.call_slow($what, $attempt_max, attempt).await
    }};
}

/// Every page of a list, merged into one answer.
#[macro_export]
macro_rules! pages {
    ($client:expr, $what:expr, $service:ident . $method:ident ( $request:expr ) -> $list:ident) => {{
        let mut request = $request;
        request.page_size = nube_types::limits::PAGE_SIZE_MAX;
        let mut merged = $crate::call!($client, $what, $service.$method(request.clone()))?;
        while !merged.next_page_token.is_empty() {
            request.page_token = std::mem::take(&mut merged.next_page_token);
            let page = $crate::call!($client, $what, $service.$method(request.clone()))?;
            merged.$list.extend(page.$list);
            merged.revision = page.revision;
            merged.next_page_token = page.next_page_token;
        }
        merged
    }};
}
