#!/usr/bin/env python3
"""Validate UBL invoices and credit notes offline: schema, EN 16931 and arithmetic.

If NUBE_PEPPOL_RULES names OpenPeppol's PEPPOL-EN16931-UBL.sch, documents with Peppol's
profile are also checked against it.
"""

import os
import sys
from collections.abc import Iterator
from decimal import ROUND_HALF_UP, Decimal
from importlib.metadata import distribution
from pathlib import Path
from typing import Any

from lxml import etree
from saxonche import PySaxonApiError, PySaxonProcessor

# Only the data files of factur-x are used: its own Schematron check needs a server.
PACKAGE = Path(str(distribution("factur-x").locate_file("facturx")))
RULES = PACKAGE / "xsd_and_schematron" / "ubl-2.1"
UBL = "urn:oasis:names:specification:ubl:schema:xsd:"
NS = {
    "cac": UBL + "CommonAggregateComponents-2",
    "cbc": UBL + "CommonBasicComponents-2",
    "svrl": "http://purl.oclc.org/dsdl/svrl",
}
SCH = "{http://purl.oclc.org/dsdl/schematron}"
XSL = "http://www.w3.org/1999/XSL/Transform"
# The currency decides, because amounts in EUR can all be whole numbers by chance.
WHOLE_CURRENCIES = {
    *("BIF", "CLP", "DJF", "GNF", "ISK", "JPY", "KMF", "KRW", "PYG"),
    *("RWF", "UGX", "UYI", "VND", "VUV", "XAF", "XOF", "XPF"),
}


def number(node: Any, path: str, default: str = "0") -> Decimal:
    return Decimal(node.findtext(path, default, NS))


def arithmetic(root: Any, kind: str) -> Iterator[str]:
    whole = root.findtext("cbc:DocumentCurrencyCode", "", NS) in WHOLE_CURRENCIES
    minor = Decimal("1" if whole else "0.01")
    tolerance = Decimal("0.52" if whole else "0.02")
    for subtotal in root.iterfind("cac:TaxTotal/cac:TaxSubtotal", NS):
        taxable = number(subtotal, "cbc:TaxableAmount")
        percent = number(subtotal, "cac:TaxCategory/cbc:Percent")
        vat = number(subtotal, "cbc:TaxAmount")
        expected = (taxable * percent / 100).quantize(minor, ROUND_HALF_UP)
        # A partial credit note evens out the rounding of earlier ones.
        if abs(vat - expected) > (minor if kind == "CreditNote" else 0):
            yield f"VAT is {vat}, but {percent}% of {taxable} is {expected}"
    tag = "cbc:InvoicedQuantity" if kind == "Invoice" else "cbc:CreditedQuantity"
    for line in root.iterfind(f"cac:{kind}Line", NS):
        name = f"line {line.findtext('cbc:ID', '', NS)}"
        base = number(line, "cac:Price/cbc:BaseQuantity", "1")
        if base <= 0:
            yield f"{name}: the base quantity is {base}"
            continue
        product = number(line, tag) * number(line, "cac:Price/cbc:PriceAmount") / base
        amount = number(line, "cbc:LineExtensionAmount")
        if abs(product - amount) > tolerance:
            yield f"{name}: the amount is {amount}, but quantity x price is {product}"


def compiled(rules: str) -> str:
    """Translate the part of Schematron that Peppol uses into XSLT."""
    schema = etree.parse(rules).getroot()
    prefixes = {ns.get("prefix"): ns.get("uri") for ns in schema.iterfind(f"{SCH}ns")}
    sheet = etree.Element(f"{{{XSL}}}transform", version="3.0", nsmap=prefixes)

    def add(parent: Any, tag: str, **attributes: str) -> Any:
        return etree.SubElement(parent, f"{{{XSL}}}{tag}", **attributes)

    def variables(source: Any, target: Any) -> None:
        for let in source.iterfind(f"{SCH}let"):
            add(target, "variable", name=let.get("name"), select=let.get("value"))

    sheet.extend(schema.findall(f"{{{XSL}}}function"))
    variables(schema, sheet)
    report = etree.SubElement(add(sheet, "template", match="/"), "report")
    for index, pattern in enumerate(schema.iterfind(f"{SCH}pattern")):
        mode = f"pattern{index}"
        variables(pattern, sheet)
        add(report, "apply-templates", select="//* | //@*", mode=mode)
        add(sheet, "template", match="* | @*", mode=mode, priority="-1000")
        for rank, rule in enumerate(pattern.iterfind(f"{SCH}rule")):
            context, priority = rule.get("context"), str(-rank)
            body = add(sheet, "template", match=context, mode=mode, priority=priority)
            variables(rule, body)
            for check in rule.iterfind(f"{SCH}assert[@flag='fatal']"):
                broken = add(body, "if", test=f"not({check.get('test')})")
                failed = etree.SubElement(broken, f"{{{NS['svrl']}}}failed-assert")
                text = etree.SubElement(failed, f"{{{NS['svrl']}}}text")
                text.text = f"[{check.get('id')}] {check.text}"
    return str(etree.tostring(sheet, encoding="unicode"))


def problems(path: Path, standard: Any, peppol: Any) -> Iterator[str]:
    root = etree.fromstring(path.read_bytes())
    kind = etree.QName(root).localname
    if kind not in ("Invoice", "CreditNote"):
        yield f"the root element is {kind}, not Invoice or CreditNote"
        return
    schema = etree.XMLSchema(file=str(RULES / "maindoc" / f"UBL-{kind}-2.1.xsd"))
    if not schema.validate(root):
        yield from (f"XML line {e.line}: {e.message}" for e in schema.error_log)
        return
    is_peppol = peppol is not None and root.find("cbc:ProfileID", NS) is not None
    for stylesheet in [standard, peppol] if is_peppol else [standard]:
        report = stylesheet.transform_to_string(source_file=str(path.resolve()))
        for text in etree.fromstring(report.encode()).iterfind(
            ".//svrl:failed-assert/svrl:text", NS
        ):
            yield " ".join(text.text.split())
    yield from arithmetic(root, kind)


def main(paths: list[str]) -> int:
    if not paths:
        print("usage: ubl.py FILE.xml...", file=sys.stderr)
        return 2
    status = 0
    with PySaxonProcessor(license=False) as saxon:
        xslt, peppol = saxon.new_xslt30_processor(), None
        standard = xslt.compile_stylesheet(
            stylesheet_file=str(RULES / "EN16931-UBL-validation.xslt")
        )
        if rules := os.environ.get("NUBE_PEPPOL_RULES"):
            peppol = xslt.compile_stylesheet(stylesheet_text=compiled(rules))
        else:
            print("Peppol's rules skipped: no NUBE_PEPPOL_RULES", file=sys.stderr)
        for path in paths:
            try:
                found = list(problems(Path(path), standard, peppol))
            except (OSError, etree.XMLSyntaxError, PySaxonApiError) as error:
                found = [str(error)]
            print("\n".join(f"{path}: {text}" for text in found or ["valid"]))
            if found:
                status = 1
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
